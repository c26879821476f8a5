"""The lifecycle of a database, as one of its members sees it.

    creating → active ⇄ idle → hibernating → waking → active ⇄ replacing

The state is this node's own view; other nodes learn what they need from messages and records.
Guards and actions are attributes of :class:`protocol.replica.transitions.Subject`.
"""

# python-statemachine's annotation of `to` is wrong for a compound state.
# pyright: reportUnknownMemberType=false
# pyright: reportUnknownVariableType=false, reportOperatorIssue=false

from typing import Final

from statemachine import State, StateMachine

from protocol.charts.compiler import Chart


class Lifecycle(StateMachine):
    """Of two transitions with the same source and event, the first whose guards hold is taken."""

    class starting(State.Compound, initial=True):  # noqa: N801
        # The database is new and empty. A new database with initial data, such as a fork, begins in
        # `hibernating` instead.
        creating = State(initial=True)
        waking = State()

    class serving(State.Compound):  # noqa: N801
        active = State(initial=True)
        idle = State()
        replacing = State()  # The members are changing, so the database stays awake.

        quiet = active.to(idle, cond="nothing_in_flight")
        used = idle.to(active)
        replace = active.to(replacing)
        replaced = replacing.to(active)
        # No client uses the database, so it may hibernate although its change of members is
        # pending.
        postpone = replacing.to(active)

    hibernating = State()
    fenced = State()
    quarantined = State()
    dropping = State()
    dropped = State(final=True)

    # A member stops either because it has voted for the hibernation (`commit`), or because it has
    # learned that the others hibernate (`followed`).
    commit = serving.idle.to(hibernating, cond="vote_is_highest_promise", on="snapshot_and_stop")
    followed = serving.to(
        hibernating, cond="nothing_newer_promised", on=["close_gate", "snapshot_and_stop"]
    )
    wake = hibernating.to(starting.waking, cond="exit_observed", on="restart") | hibernating.to(
        starting.waking, cond="still_running", on="resume"
    )
    served = starting.to(serving.active, cond="ready", on=["open_gate", "answer_waiters"])
    wake_failed = starting.to(hibernating, cond="record_hibernates", on=["stop", "reject_waiters"])
    exited = serving.to(starting.waking, on=["close_gate", "restart"])

    # The replica is fenced when its generation has ended. It then hibernates in the next generation
    # (H5).
    fence = (
        serving.to(fenced, on=["close_gate", "stop"])
        | hibernating.to(fenced, on="stop")
        | starting.to(fenced, on="stop")
    )
    renew = fenced.to(hibernating, cond="generation_runs")

    # Another database has the same name (P15).
    conflict = (
        serving.to(quarantined, on=["close_gate", "stop"])
        | hibernating.to(quarantined, on="stop")
        | starting.to(quarantined, on="stop")
        | fenced.to(quarantined)
    )

    # A drop has two phases (R8). A member that is replaced deletes its replica in the same way.
    prepare_drop = (
        serving.to(dropping, on=["close_gate", "stop"])
        | hibernating.to(dropping, on="stop")
        | starting.to(dropping, on="stop")
        | fenced.to(dropping)
    )
    abort_drop = dropping.to(hibernating, cond=["exit_observed", "generation_runs"]) | dropping.to(
        fenced, cond="exit_observed"
    )
    drop = (
        serving.to(dropped, on=["close_gate", "stop", "discard"])
        | hibernating.to(dropped, on=["stop", "discard"])
        | starting.to(dropped, on=["stop", "discard"])
        | fenced.to(dropped, on=["stop", "discard"])
        | quarantined.to(dropped, on=["stop", "discard"])
        | dropping.to(dropped, on=["stop", "discard"])
    )


LIFECYCLE: Final = Chart(Lifecycle)
