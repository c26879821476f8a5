"""An open transaction, as the steps of a session (R21)."""

from __future__ import annotations

from typing import Any

import httpx
from attrs import define

from tests.gateway.gateway_world import kind_of, post


@define
class Transaction:
    """A transaction over HTTP, whose first step begins with BEGIN. It keeps its token after its
    session has ended, so that a test can see what happens to a late step."""

    client: httpx.AsyncClient
    token: str | None = None
    steps: int = 0
    database: str = "users"

    async def send(self, *queries: Any, again: bool = False, **members: Any) -> httpx.Response:
        """Send a step. With ``again`` it has the number of the last one."""
        if not again:
            self.steps += 1
        answer = await post(
            self.client,
            "session",
            database=self.database,
            session=self.token,
            queries=queries if self.token else ["BEGIN", *queries],
            n=self.steps,
            format="rows",
            **members,
        )
        if answer.is_success:
            self.token = self.token or answer.json()["session"]
        return answer

    async def do(self, sql: str, *args: Any) -> Any:
        """The result of one statement that has to succeed: its rows, or its counts."""
        answer = await self.send({"sql": sql, "args": list(args)})
        assert failure_of(answer) is None, answer.text
        result = answer.json()["results"][-1]
        return result.get("rows", (result.get("rows_affected"), result.get("last_insert_id")))

    async def commit(self, *, again: bool = False) -> None:
        answer = await self.send("COMMIT", again=again)
        assert failure_of(answer) is None, answer.text


def failure_of(answer: httpx.Response) -> str | None:
    """The type of the problem of a step, or of the error of its statement. None if it succeeded."""
    if not answer.is_success:
        return kind_of(answer)
    return answer.json().get("error", {}).get("type")
