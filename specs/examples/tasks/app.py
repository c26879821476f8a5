"""A list of tasks with a database for each tenant. Anybody may name any tenant here: a real service
takes the tenant from its authenticated user."""

from contextvars import ContextVar
from typing import Annotated

from fastapi import Depends, FastAPI, HTTPException, Path
from models import Task
from settings import ADDRESS, APP, KEY, TLS, URL
from sqlalchemy import NullPool, event, select
from sqlalchemy.exc import OperationalError
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

from torpor import AsyncClient

app = FastAPI()
client = AsyncClient(APP, [URL], KEY)
Tenant = Annotated[str, Path(pattern="^[a-z0-9]{1,40}$")]

database = ContextVar("database")
engine = create_async_engine(
    f"torpor+async://{ADDRESS}/none?tls={TLS}", isolation_level="READ COMMITTED", poolclass=NullPool
)


@event.listens_for(engine.sync_engine, "do_connect")
def connect_to_tenant(dialect, _record, _arguments, options):
    return dialect.connect(**options | {"database": database.get(), "create": False})


async def session_of(tenant: Tenant):
    database.set(f"t-{tenant}")
    try:
        async with AsyncSession(engine, expire_on_commit=False) as session:
            yield session
    except OperationalError as error:
        if error.orig.problem and error.orig.problem.type == "no-such-database":
            raise HTTPException(404, "no such tenant") from None
        raise


Session = Annotated[AsyncSession, Depends(session_of)]


@app.put("/{tenant}", status_code=204)
async def sign_up(tenant: Tenant):
    await client.database(f"t-{tenant}").create()


@app.get("/{tenant}/tasks")
async def list_tasks(session: Session):
    return (await session.scalars(select(Task).order_by(Task.id))).all()


@app.post("/{tenant}/tasks", status_code=201)
async def add_task(title: str, session: Session):
    task = Task(title=title)
    session.add(task)
    await session.commit()
    return task


@app.post("/{tenant}/tasks/{number}/vote")
async def vote(number: int, session: Session):
    task = await session.get(Task, number, with_for_update=True)
    if task is None:
        raise HTTPException(404, "no such task")
    task.votes += 1
    await session.commit()
    return task
