"""A member's part in one attempt to hibernate. :mod:`protocol.local.hibernation` sends the events.

The state is never stored, because a vote to hibernate must be void after a restart (P32).
"""

from typing import Final

from statemachine import State, StateMachine

from protocol.charts.compiler import Chart


class Hibernation(StateMachine):
    awake = State(initial=True)
    # A proposal has closed the gate. The member votes when no query is in flight (P30).
    closing = State()
    voted = State()
    # The others hibernate without this member's vote. It has closed its gate, and waits for its
    # queries to end before it stops too (P33).
    following = State()
    # The member is stopping or has stopped. It stays in this state until the next wake.
    stopping = State()

    propose = awake.to(closing)
    vote = closing.to(voted)
    # The promise of a newer epoch voids the vote (P32).
    void = voted.to(closing)
    follow = awake.to(following)
    stop = stopping.from_(voted, following)
    # The member has no process, and assumes that it stopped in the epoch that the record names.
    assume = awake.to(stopping)
    reset = awake.from_(closing, voted, following, stopping)


HIBERNATION: Final = Chart(Hibernation)
