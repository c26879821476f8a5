"""One attempt to end a generation, on its coordinator. :mod:`protocol.reconfigure.coordinator`
sends the events, and explains why this order keeps acknowledged writes safe."""

# python-statemachine's annotation of `to` is wrong for a compound state.
# pyright: reportUnknownMemberType=false

from typing import Final

from statemachine import State, StateMachine

from protocol.charts.compiler import Chart


class Reconfiguration(StateMachine):
    preparing = State(initial=True)  # Nodes fetch the origin. Nothing has changed yet.
    promising = State()  # A majority promises an epoch.
    fencing = State()  # The members stop for good, and report the ends of their logs.
    accepting = State()  # The members fetch the next generation's data, and accept it.
    published = State(final=True)

    propose = preparing.to(promising)
    fence = promising.to(fencing)
    force = preparing.to(fencing)  # A recovery has no majority that could promise an epoch.
    choose = fencing.to(accepting)
    retry = promising.from_(fencing, accepting)  # A member has promised a later epoch.
    publish = accepting.to(published)


RECONFIGURATION: Final = Chart(Reconfiguration)
