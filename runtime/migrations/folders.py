"""Reads migrations as drizzle-kit, Prisma, dbmate and Alembic write them, or from numbered files.

Each migration also gets the statements that keep its tool's own table, so the tool and Torpor agree
on what a database has, whichever of them has applied it (decision 0066).
"""

from __future__ import annotations

import hashlib
import re
import sys
import uuid
from collections.abc import Iterator, Mapping
from itertools import pairwise
from typing import Final

import msgspec
from msgspec.structs import replace

from runtime.gateway.sql import lexer
from runtime.gateway.sql.lexer import literal
from runtime.gateway.sql.messages import Migration

_DRIZZLE_TABLE: Final = """CREATE TABLE IF NOT EXISTS "__drizzle_migrations" (
\t\t\tid SERIAL PRIMARY KEY,
\t\t\thash text NOT NULL,
\t\t\tcreated_at numeric
\t\t)"""
_PRISMA_TABLE: Final = """CREATE TABLE IF NOT EXISTS "_prisma_migrations" (
    "id"                    TEXT PRIMARY KEY NOT NULL,
    "checksum"              TEXT NOT NULL,
    "finished_at"           DATETIME,
    "migration_name"        TEXT NOT NULL,
    "logs"                  TEXT,
    "rolled_back_at"        DATETIME,
    "started_at"            DATETIME NOT NULL DEFAULT current_timestamp,
    "applied_steps_count"   INTEGER UNSIGNED NOT NULL DEFAULT 0
)"""
_DBMATE_TABLE: Final = (
    'CREATE TABLE IF NOT EXISTS "schema_migrations" (version varchar(128) primary key)'
)
_BREAKPOINT: Final = "--> statement-breakpoint"
_JOURNAL: Final = "meta/_journal.json"
_PRISMA_FILE: Final = re.compile(r"([^/]+)/migration\.sql")
_DBMATE_UP: Final = re.compile(r"^\ufeff?--\s*migrate:up(?:[ \t\r].*)?$", re.MULTILINE)
_DBMATE_DOWN: Final = re.compile(r"^--\s*migrate:down(?:[ \t\r].*)?$", re.MULTILINE)
_ALEMBIC_STEP: Final = re.compile(r"^-- Running upgrade (.*) -> (\S+)\r?$", re.MULTILINE)
_ALEMBIC_VERSION: Final = re.compile(
    r"(?:INSERT INTO|UPDATE|DELETE FROM) (\S+) (?:\(|SET |WHERE \1\.)version_num\b"
)
_OTHER_DOWN: Final = re.compile(r"(?im)^--\s*(?:\+goose|\+migrate|migrate:)\s*down")
_NUMBERED: Final = re.compile(r"[Vv]?(\d+(?:[._-]\d+(?=[._-]))*)")


class FolderError(Exception):
    """The migrations cannot be read. The message names the file, and says what to do."""


class _Entry(msgspec.Struct):
    tag: str
    when: int


class _Journal(msgspec.Struct):
    dialect: str
    entries: list[_Entry]


def parse(files: Mapping[str, str], baseline: str = "") -> list[Migration]:
    """The migrations of a folder, in their order. There is at least one.

    Args:
        files: The texts by their relative POSIX paths, with their line endings as they are. The
            folder is drizzle-kit's (with ``meta/_journal.json``), Prisma's (``*/migration.sql``) or
            dbmate's; or it has numbered ``.sql`` files, or only the output of
            ``alembic upgrade head --sql``. Other files are ignored.
        baseline: The name of a migration. A database that has tables, and no record of any
            migration, is taken to have this one and those before it.

    Raises:
        FolderError: The files are in none of these forms.
    """
    migrations = [*_by_tool(files)]
    if not migrations:
        raise FolderError("there are no migrations: name the folder that your tool writes")
    names = [one.name for one in migrations]
    if twice := next((a for a, b in pairwise(sorted(names)) if a == b), None):
        raise FolderError(f"the migration {twice} occurs twice")
    if baseline and baseline not in names:
        raise FolderError(f"there is no migration {baseline}, only {', '.join(names)}")
    count = names.index(baseline) + 1 if baseline else 0
    return [replace(one, baseline=n < count) for n, one in enumerate(migrations)]


def _by_tool(files: Mapping[str, str]) -> Iterator[Migration]:
    texts = {
        file: files[file]
        for file in sorted(files)
        if file.endswith(".sql") and "/" not in file and not file.endswith(".down.sql")
    }
    if _JOURNAL in files:
        return _drizzle(files[_JOURNAL], texts)
    if any(map(_PRISMA_FILE.fullmatch, files)):
        return _prisma(files)
    if any(map(_ALEMBIC_STEP.search, texts.values())):
        return _alembic(texts)
    if any(map(_DBMATE_UP.search, texts.values())):
        return _dbmate(texts)
    return _numbered(texts)


def _sha256(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()


def _migration(name: str, where: str, text: str) -> Migration:
    """Its checksum is that of its statements, so a comment between them, or the line endings of a
    checkout on Windows, do not make it another migration."""
    if "\0" in text:
        raise FolderError(f"{where} has a NUL character: save it as UTF-8")
    statements: list[str] = []
    for sql, verb in lexer.split(text, sys.maxsize - 1):
        if verb in ("rollback", "attach", "detach"):
            raise FolderError(f"{where}: a migration cannot have {verb.upper()}: remove it")
        checks = verb == "pragma" and lexer.pragma(sql)[0] in ("foreign_keys", "foreign_key_check")
        if not checks and verb not in (*lexer.BEGINS, "commit", "vacuum", lexer.EMPTY):
            *_, (_, end) = lexer.spans(sql)
            statements.append(sql[:end])
    checksum = _sha256(";\n".join(statements).replace("\r\n", "\n"))
    return Migration(name, checksum, tuple(statements))


def _drizzle(listing: str, texts: dict[str, str]) -> Iterator[Migration]:
    """As ``drizzle-orm/migrator.js``: a migration is known by its time in the journal."""
    try:
        journal = msgspec.json.decode(listing, type=_Journal)
    except msgspec.MsgspecError as error:
        raise FolderError(f"{_JOURNAL}: {error}") from None
    if journal.dialect not in ("sqlite", "turso"):
        raise FolderError(f"{_JOURNAL} is for {journal.dialect}: generate it for sqlite or turso")
    if stray := sorted(texts.keys() - {f"{entry.tag}.sql" for entry in journal.entries}):
        raise FolderError(f"{stray[0]} is not in the journal: use `drizzle-kit generate --custom`")
    for entry in journal.entries:
        if (text := texts.get(source := f"{entry.tag}.sql")) is None:
            raise FolderError(f"{source} is in the journal, and not in the folder")
        # A breakpoint ends a statement, also one without a semicolon.
        separated = text.replace(_BREAKPOINT, "\n;")
        yield replace(
            _migration(entry.tag, source, separated),
            prepare=(_DRIZZLE_TABLE,),
            applied=f"SELECT 1 FROM __drizzle_migrations WHERE created_at = {entry.when}",
            record=(
                f"INSERT INTO __drizzle_migrations VALUES (NULL, '{_sha256(text)}', {entry.when})",
            ),
        )


def _prisma(files: Mapping[str, str]) -> Iterator[Migration]:
    """As ``prisma migrate deploy``: folders in the order of their names."""
    if any(file.endswith("/snapshot.json") or _BREAKPOINT in files[file] for file in files):
        raise FolderError("the folders of drizzle-kit 1 cannot be read yet, only those of 0.x")
    for folder in sorted(found[1] for found in map(_PRISMA_FILE.fullmatch, files) if found):
        text, name = files[source := f"{folder}/migration.sql"], literal(folder)
        half = literal(
            "Prisma began it and did not finish: fix the database, then `prisma migrate resolve`"
        )
        now = "CAST(unixepoch('subsec') * 1000 AS INTEGER)"
        key = uuid.uuid5(uuid.NAMESPACE_OID, folder)
        row = f"'{key}', '{_sha256(text)}', {now}, {name}, NULL, NULL, {now}, 1"
        yield replace(
            _migration(folder, source, text),
            prepare=(_PRISMA_TABLE,),
            applied=f"SELECT iif(finished_at NOT NULL, 1, {half}) FROM _prisma_migrations "
            f"WHERE migration_name = {name} AND rolled_back_at IS NULL ORDER BY 1",
            record=(f"REPLACE INTO _prisma_migrations VALUES ({row})",),
        )


def _dbmate(texts: dict[str, str]) -> Iterator[Migration]:
    """As ``dbmate up``: files in the order of their names, known by their leading digits."""
    versions: dict[str, str] = {}
    for file, text in texts.items():
        if (version := re.match(r"\d+", file)) is None:
            continue  # such as schema.sql
        if (other := versions.setdefault(version[0], file)) != file:
            raise FolderError(f"{other} and {file} have the same version: rename one")
        before, *sections = _DBMATE_UP.split(text)
        if not sections or _migration("", file, before).statements:
            raise FolderError(f"{file} has to begin with `-- migrate:up`")
        ups = "\n;".join(_DBMATE_DOWN.split(section)[0] for section in sections)
        yield replace(
            _migration(file[:-4], file, ups),
            prepare=(_DBMATE_TABLE,),
            applied=f"SELECT 1 FROM schema_migrations WHERE version = '{version[0]}'",
            record=(f"INSERT INTO schema_migrations (version) VALUES ('{version[0]}')",),
        )


def _alembic(texts: dict[str, str]) -> Iterator[Migration]:
    """One migration for each revision. Alembic's table has only the newest revision of each branch,
    so a revision is applied if it or a descendant is there."""
    (path, whole), *others = texts.items()
    if others:
        raise FolderError(f"{path} and {others[0][0]}: Alembic's output has to be the only file")
    preamble, *parts = _ALEMBIC_STEP.split(whole)
    creates = _migration("", path, preamble).statements
    if parts[0].strip() or len(creates) != 1:
        raise FolderError(f"{path} has to be the whole output of `alembic upgrade head --sql`")
    table = [*lexer.tokens(creates[0])][2]
    steps = [*zip(parts[::3], parts[1::3], parts[2::3], strict=True)]
    parents = {new: old.replace(",", " ").split() for old, new, _ in steps}
    later = {revision: {revision} for revision in parents}
    for revision in reversed(parents):
        for parent in parents[revision]:
            if parent not in parents:
                raise FolderError(f"{path} lacks the revision {parent}: generate it from the base")
            later[parent] |= later[revision]

    def listed(revisions: set[str] | list[str]) -> str:
        return ", ".join(map(literal, sorted(revisions)))

    unknown = "'Alembic has it at the revision ' || version_num || ', which is not in this file'"
    for _, revision, text in steps:
        own = _migration(revision, path, text).statements
        kept = [sql for sql in own if not (m := _ALEMBIC_VERSION.match(sql)) or m[1] != table]
        yield replace(
            _migration(revision, path, "\n;".join(kept)),
            prepare=(creates[0].replace("CREATE TABLE", "CREATE TABLE IF NOT EXISTS", 1),),
            applied=f"SELECT max(iif(version_num IN ({listed([*parents])}), "
            f"version_num IN ({listed(later[revision])}), {unknown})) FROM {table}",
            record=(
                f"DELETE FROM {table} WHERE version_num IN ({listed(parents[revision])})",
                f"INSERT INTO {table} (version_num) VALUES ({literal(revision)})",
            ),
        )


def _numbered(texts: dict[str, str]) -> Iterator[Migration]:
    """Files in the order of their numbers, so that 10 follows 9."""
    files: dict[tuple[int, ...], str] = {}
    for file, text in texts.items():
        if (found := _NUMBERED.match(file)) is None:
            raise FolderError(f"{file} has no number: begin its name with one, or move it away")
        if _OTHER_DOWN.search(text):
            raise FolderError(f"{file} has a part that undoes it, which would run too: remove it")
        number = tuple(map(int, re.findall(r"\d+", found[1])))
        if (other := files.setdefault(number, file)) != file:
            raise FolderError(f"{other} and {file} have the same number: rename one")
    for _, file in sorted(files.items()):
        yield _migration(file[:-4].removesuffix(".up"), file, texts[file])
