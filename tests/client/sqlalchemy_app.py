"""A to-do list as SQLAlchemy's tutorial writes an application: ``python sqlalchemy_app.py ADDRESS``.
It knows nothing of Torpor, and prints what it sees."""

from __future__ import annotations

import datetime as dt
import sys

from sqlalchemy import ForeignKey, String, create_engine, func, select, update
from sqlalchemy.exc import IntegrityError
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, relationship


class Base(DeclarativeBase):
    pass


class User(Base):
    __tablename__ = "user_account"
    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str] = mapped_column(String(30), unique=True)
    tasks: Mapped[list[Task]] = relationship(back_populates="user", cascade="all, delete-orphan")


class Task(Base):
    __tablename__ = "task"
    id: Mapped[int] = mapped_column(primary_key=True)
    title: Mapped[str]
    done: Mapped[bool] = mapped_column(default=False)
    due: Mapped[dt.date | None]
    created: Mapped[dt.datetime] = mapped_column(server_default=func.now())
    user_id: Mapped[int] = mapped_column(ForeignKey("user_account.id"))
    user: Mapped[User] = relationship(back_populates="tasks")


def show(session: Session) -> None:
    for task in session.scalars(select(Task).join(Task.user).order_by(User.name, Task.title)):
        print(task.id, task.user.name, task.title, task.done, task.due, task.created.year > 2000)


def main(address: str) -> None:
    engine = create_engine(address)
    Base.metadata.create_all(engine)
    with Session(engine) as session:
        sandy = User(name="sandy", tasks=[Task(title="shop"), Task(title="call mum")])
        patrick = User(name="patrick", tasks=[Task(title="nap", due=dt.date(2030, 1, 31))])
        session.add_all([sandy, patrick])
        session.commit()
        show(session)

        session.scalars(select(Task).where(Task.title == "shop")).one().done = True
        patrick.tasks.append(Task(title="eat"))
        session.commit()
        print(session.execute(select(Task.done, func.count()).group_by(Task.done)).all())

        session.execute(update(Task).values(done=True))
        session.add(User(name="sandy"))
        try:
            session.commit()
        except IntegrityError:
            session.rollback()
            print("that name is taken")
        show(session)

        session.delete(patrick)
        session.commit()
        show(session)


if __name__ == "__main__":
    main(sys.argv[1])
