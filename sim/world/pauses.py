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
    """The part of one node process that pauses and resumes, and uses Raft ports."""

    def __init__(self, machine: Site, node: NodeHandle) -> None:
        self._machine = machine
        self._node = node
        self._schedule = machine.schedule
        self._rng = machine.streams["pauses"]

    # Use.

    def track(self, rqlited: Rqlited) -> None:
        """Report the use of a process that has become ready. That of a sole member is left out,
        since the engine does nothing with it."""
        rqlited.on_needed = lambda: self._resume(rqlited)
        rqlited.on_replicated = lambda: self._poll(rqlited)
        if rqlited.replicated:
            self._poll(rqlited)

    def _poll(self, rqlited: Rqlited) -> None:
        if not (rqlited.alive and self._node.alive):
            return
        if rqlited.is_needed():
            self._schedule.after(timings.LINGER, self._poll, rqlited)
        else:
            rqlited.unused = True
            self._report(rqlited, in_use=False)

    def _resume(self, rqlited: Rqlited) -> None:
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
        """Return the process that responds at this address. A paused one is resumed for that."""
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
        """``deadline`` is the action's, on the clock of the simulation."""
        rqlited.after(timings.HANDSHAKE, self._call, action, rqlited, deadline, transfer)

    def _call(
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
        member = self._reach(action.incarnation, action.address)
        leads = member is not None and member.leader
        if leads or left <= 0:
            self._node.feed(inputs.LeaderChecked, action.incarnation, action.token, leads)
        else:
            retry = timings.RAFT_RETRY
            self._schedule.after(retry, self._ask_leader, action, left - retry)

    def check_followers(self, action: effects.CheckFollowers, leader: Rqlited) -> None:
        took = between(self._rng, timings.HOP)
        self._schedule.after(2 * took, self._compare, action, leader, action.timeout * 5 // 4)

    def _compare(self, action: effects.CheckFollowers, leader: Rqlited, left: int) -> None:
        """A closed port is reported at once. A machine that does not respond is waited for."""
        groups = self._machine.world.groups
        states = list[inputs.FollowerState]()
        waits = False
        for address in action.addresses:
            follower = self._reach(action.incarnation, address)
            if follower is None or leader.group is None:
                states.append("unreachable")
                waits |= (address, action.incarnation) in groups.bound
            else:
                states.append(leader.group.state_of(follower, leader))
        if waits and left > 0:
            retry = limits.RAFT_PORT_TIMEOUT // 4
            self._schedule.after(retry, self._compare, action, leader, left - retry)
        else:
            self._node.feed(inputs.FollowersChecked, action.incarnation, action.token, (*states,))

    def step_down(self, rqlited: Rqlited) -> None:
        rqlited.use()
        rqlited.after(timings.HANDSHAKE, rqlited.raise_term)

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
