"""One attempt to end a generation, on its coordinator. :mod:`protocol.reconfigure.coordinator`
sends the events, and explains why this order keeps acknowledged writes safe."""

# python-statemachine's annotation of `to` is wrong for a compound state.
# pyright: reportUnknownMemberType=false

from typing import Final

from statemachine import State, StateMachine

from protocol.charts.compiler import Chart


class Reconfiguration(StateMachine):
    preparing = State(initial=True)  # nodes fetch the origin; nothing has changed yet
    promising = State()  # a majority promises an epoch
    fencing = State()  # the members stop for good, and report the ends of their logs
    accepting = State()  # they fetch the successor's origin and end, and accept it
    published = State(final=True)

    propose = preparing.to(promising)
    fence = promising.to(fencing)
    force = preparing.to(fencing)  # a recovery has no majority that could promise
    choose = fencing.to(accepting)
    retry = promising.from_(fencing, accepting)  # a member has promised a later epoch
    publish = accepting.to(published)


RECONFIGURATION: Final = Chart(Reconfiguration)
