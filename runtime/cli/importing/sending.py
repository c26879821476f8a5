"""Gives a database to a gateway, a few rows at a time.

However an import ends, its user learns which of two things is so: all of it has happened, or
nothing (F232). If no gateway knows, the error says so.
"""

from __future__ import annotations

import base64
import gc
import secrets
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from attrs import evolve

from runtime.cli.importing.reading import Contents
from runtime.cli.importing.sources import Source
from runtime.cli.target import LATE_S, Failed, Target, failed
from runtime.gateway.sandbox.dump import columns_of, values_of
from torpor import Client, TorporError, calls

REPLACE: Final = "; --replace drops its tables"
_ADVICE: Final = {
    "not-empty": REPLACE,
    "body-too-large": "; gateway.max_import of all nodes has to be twice the largest row",
}
_TIDY_S: Final = 20.0
"""How long an import that has failed tries to remove its rows."""


def send(
    target: Target,
    source: Source,
    contents: Contents,
    *,
    replace: bool = False,
    progress: Callable[[int], None] = lambda _rows: None,
    begun: Callable[[], None] = lambda: None,
    keys: str = "",
) -> None:
    """``progress`` is called with the number of new rows, and ``begun`` once the first step was
    accepted. ``keys``: how the idempotency keys begin. Raises :class:`Failed`."""
    import_id = secrets.token_hex(8)

    def step(do: str, **members: object) -> calls.Call[bool]:
        call = calls.import_step(target.database, do, id=import_id, **members)
        return evolve(call, idempotency_key=f"{keys}{call.idempotency_key}")

    whole = {"outline": base64.b64encode(contents.outline).decode(), "replace": replace}
    try:
        with target.client(LATE_S) as client:
            try:
                client.request(step("begin", **whole))
                begun()
                for table in contents.counts:
                    columns = columns_of(source.database, table)
                    for count, values in values_of(source.database, table, columns):
                        client.request(step("rows", table=table, columns=columns, values=values))
                        progress(count)
                        gc.collect(1)  # httpx keeps each request in a cycle of references
                source.check_unchanged()
            except BaseException:
                # If this fails too, the next import removes them.
                with suppress(TorporError), target.client(_TIDY_S) as hurried:
                    hurried.request(step("abandon"))
                raise
            _finish(client, step("finish", counts=contents.counts, **whole), step("abandon"))
    except TorporError as error:
        advice = _ADVICE.get(error.type, "")
        raise type(failed(error))(
            f"nothing was imported: {error.type}: {error.detail}{advice}"
        ) from None
    except KeyboardInterrupt:
        raise Failed("nothing was imported: it was interrupted") from None


def _finish(client: Client, finish: calls.Call[bool], abandon: calls.Call[bool]) -> None:
    """Raises TorporError or KeyboardInterrupt only if it has not happened, and never will."""
    try:
        client.request(finish)
    except (TorporError, KeyboardInterrupt) as cause:
        if isinstance(cause, TorporError) and not cause.may_have_committed:
            with suppress(TorporError):
                client.request(abandon)
            raise
        try:
            client.request(abandon)
            client.request(finish)  # now this succeeds only if it repeats one that has happened
        except (TorporError, KeyboardInterrupt) as error:
            if isinstance(error, TorporError) and error.type == "import-over":
                raise cause from None
            raise Failed(
                f"it is not known whether the import has happened ({str(error) or 'interrupted'}): "
                "run `torpor import --abandon APP/NAME`; then it has all of it, or nothing"
            ) from None
