"""The SQLAlchemy dialect.

Use it with ``create_engine("torpor://:KEY@HOST:PORT/APP/DATABASE")``.
"""

from torpor.sqlalchemy.dialect import TorporDialect

__all__ = ["TorporDialect"]
