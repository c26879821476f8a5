"""The interactive part of the shell, with history, completion and colours.

What the user types is stored in a history file that no other user can read.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from pathlib import Path
from typing import Any, Final

from prompt_toolkit import PromptSession
from prompt_toolkit.auto_suggest import AutoSuggestFromHistory
from prompt_toolkit.completion import CompleteEvent, Completer, Completion
from prompt_toolkit.document import Document
from prompt_toolkit.enums import DEFAULT_BUFFER
from prompt_toolkit.filters import Condition, has_focus
from prompt_toolkit.history import FileHistory
from prompt_toolkit.key_binding import KeyBindings, KeyPressEvent
from prompt_toolkit.lexers import PygmentsLexer
from pygments.lexers.sql import SqlLexer

from torpor.cli.errors import Failed
from torpor.cli.session import Quit, Session
from torpor.cli.statements import complete, statements

HISTORY: Final = Path("torpor/history")
_KEYWORDS: Final = [
    "ALTER",
    "AND",
    "AS",
    "BETWEEN",
    "BY",
    "CASE",
    "CREATE",
    "DELETE",
    "DESC",
    "DISTINCT",
    "DROP",
    "ELSE",
    "END",
    "EXISTS",
    "FROM",
    "GROUP",
    "HAVING",
    "IN",
    "INDEX",
    "INSERT",
    "INTO",
    "IS",
    "JOIN",
    "LEFT",
    "LIKE",
    "LIMIT",
    "NOT",
    "NULL",
    "ON",
    "OR",
    "ORDER",
    "PRIMARY",
    "REFERENCES",
    "RETURNING",
    "SELECT",
    "SET",
    "TABLE",
    "THEN",
    "UNION",
    "UNIQUE",
    "UPDATE",
    "VALUES",
    "WHEN",
    "WHERE",
    "WITH",
]
_COMMANDS: Final = (".tables", ".schema", ".mode", ".timing", ".help", ".quit")


class Words(Completer):
    """Completes SQL keywords, dot commands, and the table and column names in ``names``.
    :func:`talk` loads those names once, and again after a statement that changes the schema."""

    def __init__(self) -> None:
        self.names: tuple[str, ...] = ()

    def get_completions(
        self,
        document: Document,
        complete_event: CompleteEvent,  # noqa: ARG002 (prompt_toolkit passes it)
    ) -> Iterable[Completion]:
        before = document.text_before_cursor
        if before.startswith("."):
            candidates: Iterable[str] = _COMMANDS
            word = before
        else:
            candidates = (*self.names, *_KEYWORDS)
            word = document.get_word_before_cursor()
        for candidate in candidates if word else ():
            if candidate.isprintable() and candidate.lower().startswith(word.lower()):
                yield Completion(candidate, -len(word))


def history_file(state: Path | None = None) -> Path:
    """Return the path of the shell's history file, ``$XDG_STATE_HOME/torpor/history``, and create
    the file if it is missing. It gets mode 0600 before anything is written to it. ``state``
    overrides ``$XDG_STATE_HOME``."""
    state = state or Path(os.environ.get("XDG_STATE_HOME") or Path.home() / ".local" / "state")
    path = state / HISTORY
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    os.close(os.open(path, os.O_CREAT | os.O_APPEND, 0o600))
    path.chmod(0o600)
    return path


def prompt_session(history: Path, words: Words, **options: Any) -> PromptSession[str]:
    """Create the shell's prompt. Enter submits the input if it is a complete statement, and
    otherwise begins a new line."""
    keys = KeyBindings()
    session: PromptSession[str] = PromptSession(
        history=FileHistory(str(history)),
        lexer=PygmentsLexer(SqlLexer),
        completer=words,
        complete_while_typing=False,
        auto_suggest=AutoSuggestFromHistory(),
        multiline=True,
        prompt_continuation="   … ",
        key_bindings=keys,
        **options,
    )

    def is_ready_to_submit() -> bool:
        text = session.default_buffer.text.strip()
        return not text or text.startswith(".") or complete(text)

    @keys.add("enter", filter=has_focus(DEFAULT_BUFFER) & Condition(is_ready_to_submit))
    def _accept(event: KeyPressEvent) -> None:
        event.current_buffer.validate_and_handle()

    return session


def talk(session: Session, prompt: PromptSession[str], words: Words) -> None:
    """Run the interactive loop: prompt for statements and run them, until the end of the input or
    ``.quit``. An error is printed, and does not end the loop."""
    while True:
        try:
            words.names = words.names or session.names()
            text = prompt.prompt(f"{session.target.app}/{session.target.database}> ")
            for statement in statements([text]):
                session.run(statement)
                if statement.split(maxsplit=1)[0].upper() in ("CREATE", "DROP", "ALTER"):
                    words.names = ()
        except Failed as error:
            session.console.print(f"Error: {error.message}", style="red")
        except KeyboardInterrupt:  # Ctrl-C discards the line.
            continue
        except EOFError, Quit:
            return
