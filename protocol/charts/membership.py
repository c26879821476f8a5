"""One change of members, on the Raft leader's node. :mod:`protocol.membership.change` sends the
events, and explains why this order keeps acknowledged writes safe."""

# python-statemachine's annotation of `to` is wrong for a compound state.
# pyright: reportUnknownMemberType=false

from typing import Final

from statemachine import State, StateMachine

from protocol.charts.compiler import Chart


class Membership(StateMachine):
    stable = State(initial=True)

    class changing(State.Compound):  # noqa: N801
        # A replica has sent a join request, and this node checks whether it leads.
        probing = State(initial=True)
        recruiting = State()  # Other nodes offer room for a replica.
        promising = State()  # A majority promises an epoch.
        removing = State()  # Voters leave Raft's configuration (P51).
        storing = State()  # A majority stores the new list of members (P6).
        joining = State()  # The new replica has been ordered to join, within a deadline (P52).

        remove = promising.to(removing)
        store = removing.to(storing)
        order = joining.from_(removing, storing)

    request = stable.to(changing.probing)
    recruit = stable.to(changing.recruiting)
    propose = changing.promising.from_(stable, changing.probing, changing.recruiting)
    end = changing.to(stable)


MEMBERSHIP: Final = Chart(Membership)
