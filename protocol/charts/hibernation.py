"""A member's part in one attempt to hibernate. :mod:`protocol.local.hibernation` sends the events.

The state is never stored, because a vote must not outlive its process (P32).
"""

from typing import Final

from statemachine import State, StateMachine

from protocol.charts.compiler import Chart


class Hibernation(StateMachine):
    awake = State(initial=True)
    closing = State()  # a proposal has closed the gate; it votes when no query is in flight (P30)
    voted = State()
    following = State()  # the others hibernate without its vote; it drains its gate (P33)
    stopping = State()  # and stopped, until the next wake

    propose = awake.to(closing)
    vote = closing.to(voted)
    void = voted.to(closing)  # a newer epoch is promised (P32)
    follow = awake.to(following)
    stop = stopping.from_(voted, following)
    assume = awake.to(stopping)  # it has no process, and takes the record's word for the epoch
    reset = awake.from_(closing, voted, following, stopping)


HIBERNATION: Final = Chart(Hibernation)
