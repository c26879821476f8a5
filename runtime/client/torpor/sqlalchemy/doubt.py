"""Keeps a second ``commit()`` from returning normally after one with an unknown outcome.

SQLAlchemy rolls back after a failed commit. A further ``commit()`` then finds no transaction, and
returns without calling the dialect, as if it had committed. No event precedes that, so the method
is replaced on the one connection, and on its session, until they begin something new.
"""

from __future__ import annotations

from typing import Any, NoReturn

from sqlalchemy import event
from sqlalchemy.engine import ExceptionContext

from torpor import dbapi


def handle_error(context: ExceptionContext) -> None:
    """The listener for the engine's event of this name."""
    error = context.original_exception
    is_doubt = isinstance(error, dbapi.Error) and error.may_have_committed
    if not is_doubt or context.statement is not None or context.connection is None:
        return
    # Only a program that uses the ORM should have to load it.
    from sqlalchemy.orm.session import _sessions  # pyright: ignore[reportPrivateUsage]

    raised = context.sqlalchemy_exception or error
    _fail_commits(context.connection, raised, until="begin")
    for reference in _sessions.valuerefs():
        session: Any = reference()
        transaction = session and session.get_transaction()
        if transaction and context.connection in transaction._connections:
            _fail_commits(session, raised, until="after_transaction_create")


def _fail_commits(owner: Any, error: BaseException, *, until: str) -> None:
    def commit() -> NoReturn:
        raise error

    def restore(*_arguments: object) -> None:
        owner.__dict__.pop("commit", None)

    owner.commit = commit
    event.listen(owner, until, restore, once=True)
