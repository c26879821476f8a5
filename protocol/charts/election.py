"""One member's part in Raft's elections, for one run of its rqlited.
:mod:`protocol.replica.election` sends the events.

``following``, ``pre_voting``, ``campaigning`` and ``leading`` are Raft's follower, pre-candidate,
candidate and leader. Each state of ``electing`` has a deadline.
"""

# python-statemachine's annotation of `to` is wrong for a compound state.
# pyright: reportUnknownMemberType=false

from typing import Final

from statemachine import State, StateMachine

from protocol.charts.compiler import Chart


class Election(StateMachine):
    starting = State(initial=True)  # rqlited restores its snapshot, and Raft does not run yet.
    following = State()
    leading = State()

    class electing(State.Compound):  # noqa: N801
        waiting = State(initial=True)  # The member waits for its next pre-vote.
        pre_voting = State()  # It has requested the support of all members.
        supporting = State()  # It supports another member's pre-vote or campaign, and no other.
        # It has ended the term without a pre-vote, and waits for all read leases to expire.
        deposing = State()
        campaigning = State()  # Its rqlited requests votes.

        pre_vote = waiting.to(pre_voting)
        support = supporting.from_(waiting, pre_voting, supporting)
        depose = waiting.to(deposing)
        campaign = campaigning.from_(pre_voting, deposing)

    started = starting.to(electing.waiting)
    doubt = following.to(electing.waiting)
    step_down = leading.to(electing.waiting)
    end_round = electing.to(electing.waiting)
    follow = electing.to(following)
    win = electing.to(leading)


ELECTION: Final = Chart(Election)
