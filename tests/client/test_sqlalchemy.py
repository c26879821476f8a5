"""Tests of the SQLAlchemy dialect for what SQLAlchemy's own suite does not cover (R20, R21)."""

from __future__ import annotations

import asyncio
import tomllib
import uuid
from collections.abc import Callable
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from typing import Any

import pytest
import trio
from alembic.migration import MigrationContext
from alembic.operations import Operations
from sqlalchemy import Engine, ForeignKey, create_engine, event, exc, inspect, select, text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, relationship

from tests.gateway.gateway_world import World
from torpor.sqlalchemy import TorporDialect

ROOT = Path(__file__).parents[2]
MANY = 100
"""More than the sessions that a database may have."""
COUNT = text("WITH c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c LIMIT 12000) SELECT x FROM c")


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
        it.execution_options(isolation_level="READ COMMITTED").connect()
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
            session.add(Person(name="undone"))
            await session.flush()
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


def _alembic_keeps_child_rows(world: World) -> None:
    it = engine(world)
    with it.begin() as connection:
        connection.exec_driver_sql("CREATE TABLE p (id INTEGER PRIMARY KEY, a TEXT, b TEXT)")
        connection.exec_driver_sql("CREATE TABLE c (p INTEGER REFERENCES p ON DELETE CASCADE)")
        connection.exec_driver_sql("CREATE TABLE r (p INTEGER REFERENCES p)")
        connection.exec_driver_sql("INSERT INTO p (id) VALUES (1), (2)")
        connection.exec_driver_sql("INSERT INTO c VALUES (1), (2)")
        connection.exec_driver_sql("INSERT INTO r VALUES (1)")
    for level, column in (("SERIALIZABLE", "a"), ("AUTOCOMMIT", "b")):
        with it.execution_options(isolation_level=level).begin() as connection:
            connection.exec_driver_sql("UPDATE p SET b = 'a data migration'")
            with Operations(MigrationContext.configure(connection)).batch_alter_table("p") as batch:
                batch.drop_column(column)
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
        _asynchronous,
        _reflection,
        _a_transaction_ends_where_sqlalchemy_thinks_it_does,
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
