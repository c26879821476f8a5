"""The SQLAlchemy dialect.

Use it with ``create_engine("torpor://:KEY@HOST:PORT/APP/DATABASE")``. Programs that accept only
the URLs of databases which they know take ``sqlite+torpor://``, which means the same.
"""

from torpor.sqlalchemy.dialect import TorporDialect

__all__ = ["TorporDialect"]
