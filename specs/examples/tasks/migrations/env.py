"""Alembic works on the file dev.sqlite, or with `-x tenant=NAME` on that tenant's database."""

from alembic import context
from models import Base
from settings import ADDRESS, TLS
from sqlalchemy import create_engine

if tenant := context.get_x_argument(as_dictionary=True).get("tenant"):
    url = f"torpor://{ADDRESS}/{tenant}?tls={TLS}&transaction_mode=immediate"
else:
    url = "sqlite:///dev.sqlite"

if context.is_offline_mode():
    context.configure(url=url, target_metadata=Base.metadata, literal_binds=True)
    context.run_migrations()
else:
    with create_engine(url).begin() as connection:
        context.configure(connection, target_metadata=Base.metadata, render_as_batch=True)
        context.run_migrations()
