"""Executes the effects on an rqlited's Raft group, and reports whether its process is in use."""

from __future__ import annotations

from protocol import effects, inputs, limits
from sim import timings
from sim.rqlite.member import Member
from sim.rqlite.rqlited import Rqlited
from sim.schedule import Call
from sim.streams import between
from sim.world.site import NodeHandle, Site


class Pauses:
    """The part of a node process that reports whether each rqlited is in use, resumes paused ones,
    and sends requests to Raft ports for elections and for checks of leaders and followers."""

    def __init__(self, machine: Site, node: NodeHandle) -> None:
        self._machine = machine
        self._node = node
        self._schedule = machine.schedule
        self._rng = machine.streams["pauses"]

    # Whether an rqlited is in use.

    def track(self, rqlited: Rqlited) -> None:
        """Begin to report to the engine whether this rqlited is in use. Nothing is reported while
        it is the only member of its group, because the engine never pauses such a process."""
        rqlited.on_needed = lambda: self._resume(rqlited)
        rqlited.on_replicated = lambda: self._poll(rqlited)
        if rqlited.replicated:
            self._poll(rqlited)

    def _poll(self, rqlited: Rqlited) -> None:
        """Check periodically whether an rqlited is still needed, and report it as unused once it is
        not."""
        if not (rqlited.alive and self._node.alive):
            return
        if rqlited.is_needed():
            self._schedule.after(timings.LINGER, self._poll, rqlited)
        else:
            rqlited.unused = True
            self._report(rqlited, in_use=False)

    def _resume(self, rqlited: Rqlited) -> None:
        """Report that an unused rqlited is needed again, and end its pause. While the node itself
        is frozen, this is retried."""
        if not (rqlited.alive and rqlited.unused):
            return
        if self._node.alive and not self._machine.responds:
            # Only the node sends SIGCONT, and it is frozen.
            if rqlited.stopped and rqlited.group is not None:
                rqlited.group.note_silence(rqlited)
            self._schedule.after(timings.RAFT_RETRY, self._resume, rqlited)
            return
        rqlited.unused = False
        self._report(rqlited, in_use=True)
        self._schedule.after(timings.LINGER, self._poll, rqlited)
        rqlited.proceed()

    def _report(self, rqlited: Rqlited, *, in_use: bool) -> None:
        self._node.feed(inputs.UsageChanged, rqlited.start.incarnation, rqlited.start.run, in_use)

    # Requests to Raft ports.

    def _reach(self, incarnation: str, address: str) -> Member | None:
        """Connect to the incarnation's rqlited at this Raft address, which resumes it if its node
        has paused it. Returns that process, or None if there is none, it is unreachable, or it
        stays paused."""
        groups = self._machine.world.groups
        member = groups.bound.get((address, incarnation))
        if member is None or not groups.linked(self._machine.host, member.host):
            return None
        member.use()
        return None if member.paused else member

    def _after_handshake(self, call: Call, *arguments: object) -> None:
        self._schedule.after(between(self._rng, timings.HANDSHAKE), call, *arguments)

    def campaign(
        self, action: effects.Campaign, rqlited: Rqlited, deadline: int, *, transfer: bool
    ) -> None:
        """Send ``TimeoutNow`` to the local rqlited, unless ``deadline`` (µs, on the world's clock)
        passes or it learns of a new leader first. With ``transfer``, it may depose even a stable
        leader."""
        rqlited.after(
            timings.HANDSHAKE, self._send_timeout_now, action, rqlited, deadline, transfer
        )

    def _send_timeout_now(
        self, action: effects.Campaign, rqlited: Rqlited, deadline: int, transfer: bool
    ) -> None:
        is_wanted = self._schedule.now < deadline and rqlited.leaders_seen == action.leaders_seen
        if self._node.alive and is_wanted:
            rqlited.after_flushes(self._timeout_now, action, rqlited, transfer)
        else:
            self._node.feed(inputs.CampaignEnded, action.incarnation, action.token)

    def _timeout_now(self, action: effects.Campaign, rqlited: Rqlited, transfer: bool) -> None:
        if rqlited.has_campaigned:
            rqlited.raise_term()
        rqlited.has_campaigned = True
        rqlited.timeout_now(transfer=transfer)
        self._schedule.after(limits.CAMPAIGN_CHECK, self._check_votes, action, rqlited)

    def _check_votes(self, action: effects.Campaign, rqlited: Rqlited) -> None:
        """Tell the engine that an election has ended without a leader, once the members that
        granted the pre-vote (``supporters``) have stored the new term. If one of them runs but is
        unreachable or in an earlier term, its vote may still come, so report nothing."""
        group = rqlited.group
        if group is None or not action.supporters or rqlited.leaders_seen > action.leaders_seen:
            return
        stored_at = max(self._schedule.now, rqlited.flushed_at)
        for address in action.supporters:
            if (address, action.incarnation) not in group.groups.bound:
                break
            member = self._reach(action.incarnation, address)
            if member is None or group.term_of(member) < group.term_of(rqlited):
                return
            stored_at = max(stored_at, member.flushed_at)
        ended = inputs.CampaignEnded, action.incarnation, action.token
        rqlited.not_before(stored_at + limits.CAMPAIGN_CHECK, self._node.feed, *ended)

    def check_leader(self, action: effects.CheckLeader) -> None:
        self._after_handshake(self._ask_leader, action, action.timeout)

    def _ask_leader(self, action: effects.CheckLeader, left: int) -> None:
        """Ask the member whether it leads, until it does or ``left`` µs have passed, and report the
        result."""
        member = self._reach(action.incarnation, action.address)
        leads = member is not None and member.leader
        if leads or left <= 0:
            self._node.feed(inputs.LeaderChecked, action.incarnation, action.token, leads)
        else:
            retry = timings.RAFT_RETRY
            self._schedule.after(retry, self._ask_leader, action, left - retry)

    def check_followers(self, action: effects.CheckFollowers, leader: Rqlited) -> None:
        took = between(self._rng, timings.HOP)
        self._schedule.after(
            2 * took, self._compare_followers, action, leader, action.timeout * 5 // 4
        )

    def _compare_followers(
        self, action: effects.CheckFollowers, leader: Rqlited, left: int
    ) -> None:
        """Compare each follower's log and term with the leader's, and report the results. If a
        follower runs but does not respond, retry for up to ``left`` µs. A closed port counts as
        unreachable at once."""
        groups = self._machine.world.groups
        states = list[inputs.FollowerState]()
        should_retry = False
        for address in action.addresses:
            follower = self._reach(action.incarnation, address)
            if follower is None or leader.group is None:
                states.append("unreachable")
                should_retry |= (address, action.incarnation) in groups.bound
            else:
                states.append(leader.group.state_of(follower, leader))
        if should_retry and left > 0:
            retry = limits.RAFT_PORT_TIMEOUT // 4
            self._schedule.after(retry, self._compare_followers, action, leader, left - retry)
        else:
            self._node.feed(inputs.FollowersChecked, action.incarnation, action.token, (*states,))

    def step_down(self, rqlited: Rqlited) -> None:
        rqlited.use()
        rqlited.after(timings.HANDSHAKE, rqlited.step_down)

    def depose(self, action: effects.Depose, rqlited: Rqlited) -> None:
        self._after_handshake(self._depose, action, rqlited)

    def _depose(self, action: effects.Depose, rqlited: Rqlited) -> None:
        reached = [self._reach(action.incarnation, address) for address in action.addresses]
        members = [member for member in reached if member is not None]
        if not (self._machine.responds and rqlited.alive) or rqlited.frozen:
            return
        if len(members) < action.needed or any(member.leader for member in (*members, rqlited)):
            return
        for member in (*members, rqlited):
            member.raise_term()
        self._node.feed(inputs.Deposed, action.incarnation, action.run)
