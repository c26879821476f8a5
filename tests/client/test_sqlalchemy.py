"""Tests of the SQLAlchemy dialect for what SQLAlchemy's own suite does not cover (R20, R21)."""

from __future__ import annotations

import asyncio
import json
import threading
import tomllib
import uuid
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from typing import Any

import pytest
import trio
from alembic.migration import MigrationContext
from alembic.operations import Operations
from sqlalchemy import (
    Connection,
    Engine,
    ForeignKey,
    MetaData,
    create_engine,
    event,
    exc,
    insert,
    inspect,
    select,
    text,
)
from sqlalchemy.engine import ObjectKind, ObjectScope
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, relationship
from sqlalchemy.orm.exc import FlushError

from tests.client.faults import Network, counted_steps
from tests.gateway.gateway_world import World
from torpor.sqlalchemy import TorporDialect

ROOT = Path(__file__).parents[2]
MANY = 100
"""More than the sessions that a database may have."""
COUNT = text("WITH c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c LIMIT 12000) SELECT x FROM c")
VARIED_SCHEMA = [
    "CREATE TABLE parent (a, b TEXT NOT NULL DEFAULT 'x', CONSTRAINT pk PRIMARY KEY (b, a))",
    """CREATE TABLE "Odd ""näme" (a, b, c CHECK (c > 0), d INT GENERATED ALWAYS AS (c + 1) STORED,
        CONSTRAINT u UNIQUE (c, a), CONSTRAINT fk FOREIGN KEY (a, b) REFERENCES PARENT (a, b)
        ON DELETE CASCADE)""",
    'CREATE UNIQUE INDEX partial ON "Odd ""näme" (b, a) WHERE c > 1',
    'CREATE TABLE "1" (k TEXT PRIMARY KEY, p REFERENCES Parent, q REFERENCES gone) WITHOUT ROWID',
    "CREATE VIEW seen AS SELECT a, b FROM parent",
    "CREATE VIRTUAL TABLE search USING fts5(body)",
    "CREATE TEMP TABLE scratch (x INTEGER UNIQUE)",
    "CREATE TEMP TABLE parent (hides INTEGER REFERENCES scratch (x))",
    "CREATE TEMP VIEW glimpse AS SELECT x FROM scratch",
]
REFLECTED = (
    "columns",
    "pk_constraint",
    "foreign_keys",
    "indexes",
    "unique_constraints",
    "check_constraints",
)


class Named(DeclarativeBase):
    pass


class Person(Named):
    __tablename__ = "people"
    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str] = mapped_column(unique=True)
    pets: Mapped[list[Pet]] = relationship(order_by="Pet.name")


class Pet(Named):
    __tablename__ = "pets"
    id: Mapped[uuid.UUID] = mapped_column(primary_key=True, default=uuid.uuid4)
    name: Mapped[str]
    owner: Mapped[int | None] = mapped_column(ForeignKey("people.id"))


def engine(world: World, options: str = "", **more: Any) -> Engine:
    host = world.address.removeprefix("http://")
    made = create_engine(f"torpor://:{world.keys['one']}@{host}/one/users{options}", **more)
    Named.metadata.create_all(made)
    return made


def _autocommit(world: World) -> None:
    it = engine(world, isolation_level="AUTOCOMMIT")
    with it.connect() as connection:
        connection.execute(text("INSERT INTO people (name) VALUES ('Ada')"))
        connection.rollback()
        assert connection.execute(text("SELECT count(*) FROM people")).scalar() == 1
        assert connection.get_isolation_level() == "AUTOCOMMIT"
    with pytest.raises(exc.ArgumentError):
        it.execution_options(isolation_level="READ UNCOMMITTED").connect()
    it.dispose()


def _transactions(world: World) -> None:
    it = engine(world)
    with Session(it) as session:
        session.add(Person(name="Ada", pets=[Pet(name="b"), Pet(name="a")]))
        session.add_all(Person(name=str(n)) for n in range(30))
        session.commit()
        ada = session.scalars(select(Person).where(Person.name == "Ada")).one()
        assert [pet.name for pet in ada.pets] == ["a", "b"]
        ada.name = "Ada Lovelace"
        session.flush()
        assert session.scalar(select(Person.name).where(Person.id == ada.id)) == "Ada Lovelace"
        session.rollback()
        assert ada.name == "Ada"
        with pytest.raises(exc.IntegrityError), session.begin_nested():
            session.add(Person(name="Ada"))
        session.add(Person(name="Bob"))
        session.commit()
    with suppress(ZeroDivisionError), Session(it) as session, session.begin():
        session.add(Person(name="Cid"))
        session.flush()
        _ = 1 / 0
    with it.connect() as connection:
        assert connection.execute(text("SELECT count(*) FROM people")).scalar() == 32
        assert connection.get_isolation_level() == "SERIALIZABLE"
    it.dispose()


def _each_isolation_level_ends_when_its_connection_returns_to_the_pool(world: World) -> None:
    for default, options in (
        ("SERIALIZABLE", {}),
        ("READ COMMITTED", {"isolation_level": "READ COMMITTED"}),
        ("READ COMMITTED", {"connect_args": {"autocommit": None}}),
        ("AUTOCOMMIT", {"isolation_level": "AUTOCOMMIT"}),
    ):
        it = engine(world, pool_size=1, **options)
        for level in ("SERIALIZABLE", "READ COMMITTED", "AUTOCOMMIT"):
            with it.execution_options(isolation_level=level).connect() as connection:
                assert connection.get_isolation_level() == level
            with it.connect() as connection:
                assert connection.get_isolation_level() == default
        it.dispose()


def _read_committed_sees_each_commit_and_rolls_back(world: World) -> None:
    it = engine(world, isolation_level="READ COMMITTED")
    names = select(Person.name).order_by(Person.name)
    with Session(it) as session, Session(it) as other:
        assert session.scalars(names).all() == []
        other.add(Person(name="Ada"))
        other.commit()
        assert session.scalars(names).all() == ["Ada"]
        with session.begin_nested():
            session.add(Person(name="Bob"))
        with pytest.raises(exc.IntegrityError), session.begin_nested():
            session.add(Person(name="Ada"))
        assert session.scalars(names).all() == ["Ada", "Bob"]
        assert other.scalars(names).all() == ["Ada"]
        session.rollback()
        assert session.scalars(names).all() == ["Ada"]
    it.dispose()


def _four_clients_update_one_row_with_read_committed(world: World) -> None:
    it = engine(world, isolation_level="READ COMMITTED")
    with it.begin() as connection:
        connection.execute(insert(Person).values(id=1, name=""))
    together = threading.Barrier(4, timeout=60)

    def append(letter: str) -> None:
        with Session(it) as session, session.begin():
            person = session.get_one(Person, 1)
            together.wait()  # All have read the row before one writes it.
            person.name = Person.name + letter
        with Session(it) as session, session.begin():
            together.wait()
            session.get_one(Person, 1, with_for_update=True).name += letter
        with Session(it) as session, session.begin():
            together.wait()
            with session.begin_nested():
                session.get_one(Person, 1).name += letter

    with ThreadPoolExecutor(4) as threads:
        list(threads.map(append, "abcd"))
    with Session(it) as session:
        assert sorted(session.get_one(Person, 1).name) == sorted("abcd" * 3)
    it.dispose()


def _four_tasks_update_one_row_with_read_committed(world: World) -> None:
    host = world.address.removeprefix("http://")
    url = f"torpor+async://:{world.keys['one']}@{host}/one/users"

    async def story() -> None:
        it = create_async_engine(url, isolation_level="READ COMMITTED")
        async with it.begin() as connection:
            await connection.run_sync(Named.metadata.create_all)
            await connection.execute(insert(Person).values(id=1, name=""))

        async def append(letter: str) -> None:
            async with AsyncSession(it) as session, session.begin():
                person = await session.get_one(Person, 1)
                await session.refresh(person, with_for_update=True)
                person.name += letter

        await asyncio.gather(*map(append, "abcd" * 3))
        async with AsyncSession(it) as session:
            assert sorted((await session.get_one(Person, 1)).name) == sorted("abcd" * 3)
        await it.dispose()

    asyncio.run(story())


def _flush_many(session: Session) -> None:
    people = [Person(name=f"new {n}") for n in range(600)]
    session.add_all(people)
    with counted_steps() as steps:
        session.flush()
    assert steps.call_count == 2
    stored = session.execute(select(Person.id, Person.name).where(Person.name.like("new %")))
    assert {(person.id, person.name) for person in people} == {*map(tuple, stored)}


def _a_flush_gives_each_object_its_id_in_few_requests(world: World) -> None:
    it = engine(world, "?cache=off")
    with Session(it) as session:
        # After the highest id, SQLite chooses ids at random.
        session.execute(insert(Person).values(id=2**63 - 1, name="last"))
        _flush_many(session)
        with pytest.raises(exc.IntegrityError, match="UNIQUE"), session.begin_nested():
            session.add_all(Person(name=name) for name in ("a", "last", "b"))
        skip = "BEFORE INSERT ON people WHEN new.name = 'b' BEGIN SELECT RAISE(IGNORE); END"
        session.execute(text(f"CREATE TRIGGER skip {skip}"))
        with pytest.raises(FlushError), session.begin_nested():
            session.add_all(Person(name=name) for name in "abc")
        assert len(session.scalars(select(Person.id)).all()) == 601
        ordered = insert(Person).returning(Person.name, sort_by_parameter_order=True)
        assert session.scalars(ordered, [{"name": name} for name in "zxy"]).all() == [*"zxy"]
    it.dispose()


def _asynchronous(world: World) -> None:
    host = world.address.removeprefix("http://")

    async def story() -> None:
        it = create_async_engine(f"torpor+async://:{world.keys['one']}@{host}/one/users")
        async with it.begin() as connection:
            await connection.run_sync(Named.metadata.create_all)

        async def add(number: int) -> None:
            async with AsyncSession(it) as session, session.begin():
                session.add(Person(name=str(number)))

        await asyncio.gather(*map(add, range(5)))
        async with AsyncSession(it) as session:
            await session.run_sync(_flush_many)
            await session.run_sync(lambda blocking: MetaData().reflect(blocking.connection()))
            await session.rollback()
            assert len((await session.scalars(select(Person))).all()) == 5
            assert (await session.execute(text("SELECT 1"))).all() == [(1,)]
            assert len((await session.execute(COUNT)).all()) == 12_000
            assert len([row async for row in await session.stream(COUNT)]) == 12_000

        async def request(begun: asyncio.Event) -> None:
            async with it.begin() as connection:
                while await connection.scalar(text("SELECT 1")):
                    begun.set()

        for _ in range(MANY):  # each gives its place back
            task = asyncio.create_task(request(begun := asyncio.Event()))
            task.add_done_callback(lambda _, begun=begun: begun.set())
            await begun.wait()
            task.cancel()
            with suppress(asyncio.CancelledError):
                await task
        await it.dispose()

    asyncio.run(story())


def _reflection(world: World) -> None:
    it = engine(world)
    with it.begin() as connection:
        assert inspect(connection).get_table_names() == ["people", "pets"]
        assert inspect(connection).get_schema_names() == ["main"]
        assert inspect(connection).get_table_names(schema="main") == ["people", "pets"]
    it.dispose()


def _reflected(connection: Connection, **options: Any) -> str:
    inspector = inspect(connection)
    options |= {"kind": ObjectKind.ANY, "scope": ObjectScope.ANY}
    parts = [getattr(inspector, f"get_multi_{part}")(**options) for part in REFLECTED]
    return json.dumps(
        [list(part.items()) for part in parts],
        default=lambda value: getattr(value, "text", repr(value)),
        indent=1,
    )


def _reflection_equals_that_of_sqlite_after_each_change(world: World) -> None:
    it = engine(world)
    plain = create_engine("sqlite://")
    Named.metadata.create_all(plain)
    with it.connect() as ours, plain.connect() as theirs:
        for change in (VARIED_SCHEMA, ["ALTER TABLE pets ADD age", "CREATE INDEX i ON pets (age)"]):
            for sql in change:
                ours.exec_driver_sql(sql)
                theirs.exec_driver_sql(sql)
            for options in ({}, {"schema": "main"}, {"filter_names": ["1", "PETS", "missing"]}):
                assert _reflected(ours, **options) == _reflected(theirs, **options)
            assert len(inspect(ours).get_columns("pets")) == len(
                inspect(theirs).get_columns("pets")
            )
    it.dispose()
    plain.dispose()


def _reflection_takes_no_more_requests_for_more_tables(world: World) -> None:
    it = engine(world, "?cache=off")
    counts: list[int] = []
    with it.connect() as connection:
        for numbers in (range(2), range(2, 20)):
            for n in numbers:
                connection.exec_driver_sql(f"CREATE TABLE t{n} (a UNIQUE REFERENCES people)")
            with counted_steps() as steps:
                MetaData().reflect(connection)
            counts.append(steps.call_count)
    assert counts[0] == counts[1]
    it.dispose()


def _a_transaction_ends_where_sqlalchemy_thinks_it_does(world: World) -> None:
    it = engine(world, pool_size=1, pool_pre_ping=True)
    with it.connect() as connection:
        with connection.begin_nested():
            connection.execute(text("INSERT INTO people (name) VALUES ('undone')"))
        connection.rollback()
        connection.execute(text("INSERT INTO people (name) VALUES ('undone')"))
        connection.execute(text("PRAGMA defer_foreign_keys = ON"))
        connection.execute(text("INSERT INTO pets VALUES ('id', 'orphan', 99)"))
        with pytest.raises(exc.IntegrityError):
            connection.commit()
    with it.connect() as connection:
        assert connection.scalar(text("SELECT count(*) FROM people")) == 0
    it.dispose()


def _no_commit_returns_after_an_unknown_outcome(world: World) -> None:
    network = Network("one", [world.address], world.keys["one"])
    it = engine(world, pool_size=1, connect_args={"client_factory": lambda *_, **__: network})
    for number, opened in enumerate((it.connect, lambda: Session(it))):
        with opened() as owner:
            network.loses_commits = True
            with pytest.raises(exc.InternalError), owner.begin():
                owner.execute(insert(Person).values(name="lost"))
            network.loses_commits = False
            for _ in range(2):
                with pytest.raises(exc.InternalError):
                    owner.commit()
            with owner.begin():
                pass
            owner.execute(insert(Person).values(name=str(number)))
            owner.commit()
    with it.connect() as connection:
        assert connection.scalars(select(Person.name)).all() == ["0", "1"]
    it.dispose()


def _alembic_keeps_child_rows(world: World) -> None:
    it = engine(world)
    with it.begin() as connection:
        connection.exec_driver_sql("CREATE TABLE p (id INTEGER PRIMARY KEY, a TEXT, b TEXT)")
        connection.exec_driver_sql("CREATE TABLE c (p INTEGER REFERENCES p ON DELETE CASCADE)")
        connection.exec_driver_sql("CREATE TABLE r (p INTEGER REFERENCES p)")
        connection.exec_driver_sql("INSERT INTO p (id) VALUES (1), (2)")
        connection.exec_driver_sql("INSERT INTO c VALUES (1), (2)")
        connection.exec_driver_sql("INSERT INTO r VALUES (1)")

    def drop_column(connection: Any, column: str) -> None:
        with Operations(MigrationContext.configure(connection)).batch_alter_table("p") as batch:
            batch.drop_column(column)

    with it.begin() as connection:
        connection.exec_driver_sql("UPDATE p SET b = 'a data migration'")
        drop_column(connection, "a")
    with it.execution_options(isolation_level="AUTOCOMMIT").begin() as connection:
        # The DROP commits by itself here, so the rebuild needs the pragma, as it does in SQLite.
        with pytest.raises(exc.IntegrityError, match="has no parent"):
            drop_column(connection, "b")
        connection.exec_driver_sql("PRAGMA foreign_keys = OFF")
        drop_column(connection, "b")
        connection.exec_driver_sql("PRAGMA foreign_keys = ON")
    with it.begin() as connection:
        assert connection.exec_driver_sql("SELECT * FROM p").all() == [(1,), (2,)]
        assert connection.exec_driver_sql("SELECT * FROM c").all() == [(1,), (2,)]
        connection.exec_driver_sql("DELETE FROM p WHERE id = 2")
        assert connection.exec_driver_sql("SELECT * FROM c").all() == [(1,)]
    it.dispose()


def _a_program_for_sqlite_registers_its_functions(world: World) -> None:
    host = world.address.removeprefix("http://")
    it = create_engine(f"sqlite+torpor://:{world.keys['one']}@{host}/one/users")
    event.listen(it, "connect", lambda db, _: db.create_function("regexp", 2, lambda *_: False))
    Named.metadata.create_all(it)
    with Session(it) as session:
        session.add(Person(name="Ada"))
        session.commit()
        with pytest.raises(exc.NotSupportedError, match="regexp"):
            session.scalars(select(Person).where(Person.name.regexp_match("A")))
        assert session.scalars(select(Person.name)).all() == ["Ada"]
    it.dispose()


@pytest.mark.real
@pytest.mark.parametrize(
    "story",
    [
        _autocommit,
        _transactions,
        _each_isolation_level_ends_when_its_connection_returns_to_the_pool,
        _read_committed_sees_each_commit_and_rolls_back,
        _four_clients_update_one_row_with_read_committed,
        _four_tasks_update_one_row_with_read_committed,
        _a_flush_gives_each_object_its_id_in_few_requests,
        _asynchronous,
        _reflection,
        _reflection_equals_that_of_sqlite_after_each_change,
        _reflection_takes_no_more_requests_for_more_tables,
        _a_transaction_ends_where_sqlalchemy_thinks_it_does,
        _no_commit_returns_after_an_unknown_outcome,
        _alembic_keeps_child_rows,
        _a_program_for_sqlite_registers_its_functions,
    ],
)
async def test_R20_sqlalchemy_dialect_works_on_a_real_gateway(
    story: Callable[[World], None], empty: World
) -> None:
    await trio.to_thread.run_sync(story, empty)


def test_package_registers_the_dialects_as_entry_points() -> None:
    project = tomllib.loads((ROOT / "runtime/client/pyproject.toml").read_text("utf-8"))["project"]
    for address in project["entry-points"]["sqlalchemy.dialects"].values():
        module, _, name = address.partition(":")
        assert issubclass(getattr(import_module(module), name), TorporDialect)


@pytest.mark.parametrize(
    "address", ["torpor://host/a/b", "torpor://:key@host/a", "torpor://:key@host/a/b?x=y"]
)
def test_malformed_engine_url_raises_argument_error(address: str) -> None:
    with pytest.raises(exc.ArgumentError):
        create_engine(address).connect()


def test_engine_never_shows_its_key() -> None:
    engine = create_engine("torpor://:top-secret@host/a/b")
    assert "top-secret" not in f"{engine!r} {engine.url} {engine.url!r}"
    with pytest.raises(exc.ArgumentError, match="the key is the password") as rejected:
        create_engine("torpor://top-secret@host/a/b")
    assert "top-secret" not in str(rejected.value)
