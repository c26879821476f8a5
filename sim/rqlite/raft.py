"""A model of one incarnation's Raft group, at the level that clients and nodes can observe.

An entry is acknowledged once a majority of the voters has synced it. A member is elected only if it
has every acknowledged entry and reaches a majority. Raft's timers never expire. So a leader
without a majority goes on believing that it leads, even after another one has been elected, until
it meets a later term. A leader is *stable* once it has had a majority for ``STABLE`` µs, and it is
a violation if a node then starts an election without need. A process is *paused* if its node has
stopped it with SIGSTOP because it was unused, or if a fault has frozen it.

For speed the model sends no messages: it checks the links at each commit, and whenever a process or
the network changes. :mod:`sim.rqlite.rqlited` handles a group of one voter by itself. In one
respect the model is better than rqlite: a new leader serves weak reads only once it has caught up.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

from attrs import Factory, define

from protocol.effects import Start
from protocol.inputs import FollowerState
from protocol.limits import MILLISECOND, SECOND
from sim import timings
from sim.rqlite.disk import Directory
from sim.rqlite.entries import Entry
from sim.rqlite.history import Rows, Writes
from sim.rqlite.host import Host
from sim.rqlite.member import Member
from sim.streams import between
from sim.violation import Violation

LAG: Final = 50 * MILLISECOND
"""The time after which a follower has applied what was committed (``-raft-commit-timeout``). Until
then the follower reports its older index."""
CATCH_UP: Final = 5 * MILLISECOND
"""The delay after which a follower that was not needed for a commit gets the entry."""

STABLE: Final = 2 * SECOND
"""A leader counts as stable once it has had a majority for this long, and an election that would
depose it is then a violation. A more recent leader may be deposed, because a pre-vote cannot
protect a leader that is elected, or comes back, while the pre-vote is being held."""
BACKOFF: Final = 10 * SECOND
"""The longest interval between a leader's attempts to contact a member. The interval doubles until
it reaches this limit."""
MAX_HOLD: Final = 15 * SECOND
"""It is a violation if a leader without a majority keeps a request waiting for longer than this,
while its node runs and could make it step down. The limit allows for one heartbeat at the default
interval, and for the check that follows it."""


@define(eq=False)
class Groups:
    """All Raft groups of the simulated world, and the state of the links between their machines."""

    cut: set[tuple[str, str]] = Factory(set[tuple[str, str]])
    """The pairs (from, to) of machines between which no messages pass. The simulated network
    changes this set in place."""
    bound: dict[tuple[str, str], Member] = Factory(dict[tuple[str, str], Member])
    """(Raft address, incarnation) → the process that listens there."""
    all: list[Group] = Factory(list["Group"])
    first: dict[tuple[str, int], tuple[Group, dict[str, str]]] = Factory(
        dict[tuple[str, int], tuple["Group", dict[str, str]]]
    )
    """(incarnation, generation) → its Raft group, and the voters with which that group was
    bootstrapped."""
    ledgers: dict[tuple[str, int], Writes] = Factory(dict[tuple[str, int], Writes])
    """(incarnation, generation) → the rows of every write that it has committed, by Raft index.
    They are kept for the checks."""
    on_fork: Callable[[str, str], None] | None = None
    """A callback that gets a database's incarnation and internal name when its history diverges,
    because a rolled-back member has helped to elect a leader that lacks committed rows (P71)."""
    on_elected: Callable[[Member], None] = lambda _leader: None

    def ledger(self, incarnation: str, generation: int) -> Writes:
        return self.ledgers.setdefault((incarnation, generation), {})

    def linked(self, own: Host, other: Host) -> bool:
        """Return whether Raft's traffic passes between two machines. A real member behind a one-way
        firewall may still lead or follow for a while, but in the model it cannot."""
        return own is other or (self.connected(own, other) and not (own.firewall or other.firewall))

    def connected(self, own: Host, other: Host) -> bool:
        """Return whether messages pass between two machines in both directions, whatever their
        firewalls do. One direction is not enough, because a leader has no use for a follower that
        cannot answer."""
        if not self.cut or own is other:
            return True
        return (own.name, other.name) not in self.cut and (other.name, own.name) not in self.cut

    def of(self, directory: Directory) -> Group | None:
        """Return the group to which the directory's Raft state belongs, or None if it has no
        group."""
        return None if directory.group is None else self.all[directory.group]

    def bootstrap(self, start: Start) -> Group:
        """Return the Raft group of the generation that a member bootstraps, and create it for the
        first member. Raises Violation if other members have bootstrapped with other voters, or if
        this one is not a voter (P12)."""
        key = (start.incarnation, start.generation.number)
        voters = dict(start.voters)
        if key not in self.first:
            self.all.append(Group(self, len(self.all), dict(voters), index=start.generation.index))
            self.first[key] = self.all[-1], voters
        group, first_voters = self.first[key]
        if voters != first_voters or start.node_id not in voters:
            raise Violation(
                "P12", f"{start.node_id} bootstraps with {voters}, others with {first_voters}"
            )
        return group

    def disturbed(self) -> None:
        """Let all running groups check their links, because the network has changed."""
        for group in self.all:
            if group.running:
                group.disturbed()


@define(eq=False)
class Group:
    groups: Groups
    number: int
    """This group's index in ``Groups.all``."""
    voters: dict[str, str] = Factory(dict[str, str])
    """Node id → Raft address, in the newest configuration."""
    copying: dict[str, str] = Factory(dict[str, str])
    """Node id → Raft address of each non-voter."""
    running: dict[str, Member] = Factory(dict[str, Member])
    leader: Member | None = None
    term: int = 0
    """A counter that grows whenever a leader is elected or lost. A write that was sent under an
    earlier value ends with an unknown outcome. The members' Raft terms are in ``terms``."""
    terms: dict[str, int] = Factory(dict[str, int])
    """Node id → the Raft term that this member has stored. These values can be compared with each
    other, but not with ``term``."""
    voted_in: dict[str, int] = Factory(dict[str, int])
    """Node id → the last Raft term (as in ``terms``) in which this member has voted."""
    index: int = 0
    """The index of the last committed entry."""
    tail: list[Entry] = Factory(list[Entry])
    """The entries that the leader has appended and that no majority has yet. Any prefix of them may
    survive the loss of the leader."""
    past: int = 0
    """How often a rolled-back member has helped to elect a leader that lacks committed rows. Each
    such election makes the database's history diverge, and this number identifies the new branch
    (P71)."""
    _committed: int = 0
    """How many rows are committed."""
    _moved_at: int = 0
    """The time at which ``index`` last advanced."""
    _moves: deque[tuple[int, int]] = Factory(lambda: deque(maxlen=1000))
    """The time and the new value of each recent advance of ``index``. They are used to compute a
    follower's applied index, which lags under steady writes but keeps advancing."""
    _lagging_index: int = 0
    """The value that ``index`` had ``LAG`` µs ago, which is what followers have applied."""
    _catching_up: bool = False
    _stable_since: int = 0
    """The time of the last election, or the last time at which the leader had no majority."""
    _elected_at: int = 0
    _had_quorum: bool = True
    _failing_since: dict[str, int] = Factory(dict[str, int])
    """Node id → since when the leader has been unable to reach this member."""

    @property
    def replicated(self) -> bool:
        return len(self.voters) + len(self.copying) > 1

    def _address(self, member: Member) -> str | None:
        """Return the address at which the configuration expects this member, or None if it does not
        list the member."""
        node_id = member.start.node_id
        return self.voters.get(node_id) or self.copying.get(node_id)

    # Who takes part.

    def is_live(self, own: Member, other: Member) -> bool:
        """Return whether ``other`` takes part in the group, as far as ``own`` can see. It does if
        it runs, is not paused, is reachable, and listens at the address that the configuration has
        for it."""
        if not other.alive or other.paused or self._address(other) != other.address:
            return False
        return own is other or self.groups.linked(own.host, other.host)

    def quorum(self, of: Member) -> list[Member]:
        """Return all voters that ``of`` can reach, itself included, if they are a majority.
        Otherwise return an empty list."""
        voters = self.voters
        cut = self.groups.cut
        linked = self.groups.linked
        reachable = [
            member
            for member in self.running.values()
            if member.alive
            and not member.paused
            and voters.get(member.start.node_id) == member.address
            and (
                not (cut or member.host.firewall or of.host.firewall)
                or linked(of.host, member.host)
            )
        ]
        return reachable if 2 * len(reachable) > len(self.voters) else []

    def leader_of(self, member: Member) -> Member | None:
        """Return the leader to which ``member`` can forward requests, or None. A process never
        learns of a leader if the configuration does not list it, or lists it at another address."""
        leader = self.leader
        if (
            leader is None
            or not leader.replayed
            or self._address(member) != member.address
            or not self.groups.linked(member.host, leader.host)
        ):
            return None
        return leader

    def applied(self, member: Member) -> int:
        """Return the applied index of a member's own replica. A follower's index is ``LAG`` behind
        the leader's."""
        leader = self.leader
        directory = member.directory
        if self.replicated and leader is not None and self.groups.linked(member.host, leader.host):
            now = member.host.schedule.now
            due = self._moved_at + (0 if member is leader else LAG)
            if len(directory.values) == len(leader.directory.values):
                while self._moves and self._moves[0][0] + LAG <= now:
                    self._lagging_index = self._moves.popleft()[1]
                directory.index = (
                    self.index if now >= due else max(directory.index, self._lagging_index)
                )
                self._same_log(directory)
        return directory.index

    # Members that start, join, leave and exit.

    def up(self, member: Member) -> None:
        """Add a member whose process has begun to listen to the running ones. The leader contacts
        it at its next retry."""
        member.replicated = True
        self.running[member.start.node_id] = member
        self._note_quorum()
        self._contact_soon(member)

    def admit(self, joiner: Member) -> bool:
        """Handle an rqlited's ``-join``: add ``joiner`` to the configuration, or update its
        address. Returns whether that has succeeded, for which a leader must reach a majority of the
        resulting voters."""
        leader = self.leader
        node_id = joiner.start.node_id
        if leader is None or not self.groups.linked(leader.host, joiner.host):
            return False
        leader.use()
        if leader.paused:
            return False
        voters = {*self.voters, node_id} if joiner.start.votes else {*self.voters}
        reachable = {
            other.start.node_id for other in self.running.values() if self.is_live(leader, other)
        }
        if 2 * len(voters & {*reachable, node_id}) <= len(voters):
            return False
        if joiner.start.votes and node_id in self.copying:
            raise Violation("P51", f"{node_id} joins as a voter, but is a non-voter in its group")
        former = [
            voter
            for voter in self.voters
            if voter != node_id and voter.rpartition(".")[0] == node_id.rpartition(".")[0]
        ]
        if former:
            raise Violation("P51", f"{node_id} joins while {former[0]} is still a voter")
        if not self.replicated:
            self.index = leader.directory.index
            # The group becomes a replicated one only now, so its leader is not stable yet.
            self._stable_since = leader.host.schedule.now
        (self.voters if joiner.start.votes else self.copying)[node_id] = joiner.address
        self.running[node_id] = joiner
        joiner.directory.group = self.number
        for member in self.running.values():
            if not member.replicated:
                member.replicated = True
                member.on_replicated()
        self._advance(1)
        self._lead(leader, joiner)
        return True

    def remove(self, leader: Member, node_ids: tuple[str, ...]) -> bool:
        """Let the leader remove these voters from the configuration, one by one. Each removal needs
        a majority of the voters that are left. Returns whether all of them were removed."""
        owners = {voter.rpartition(".")[0] for voter in node_ids}
        for node_id in [voter for voter in self.copying if voter.rpartition(".")[0] in owners]:
            del self.copying[node_id]
        for node_id in node_ids:
            if (
                self.leader is not leader
                or leader.paused
                or not leader.alive
                or node_id == leader.start.node_id
            ):
                return False
            left = self.voters.keys() - {node_id}
            reachable = [
                member
                for member in self.running.values()
                if member.start.node_id in left and self.is_live(leader, member)
            ]
            if 2 * len(reachable) <= len(left):
                return False
            if node_id in self.voters:
                del self.voters[node_id]
                self._advance(1)
        return self.leader is leader

    def exited(self, member: Member) -> None:
        if self.running.get(member.start.node_id) is not member:
            return
        del self.running[member.start.node_id]
        if self.leader is member:
            self._lose_leader()
        if self.replicated:
            self.disturbed()

    def disturbed(self) -> None:
        """React to a change of a process or a link. The leader contacts the members that are behind
        or do not follow it. A replaced leader steps down if it reaches a member with a later
        term."""
        if not self.replicated:
            return
        self._note_quorum()
        leader = self.leader
        for member in [*self.running.values()]:
            if member.leader and member is not leader:
                member.after((LAG, 2 * LAG), self._meets_later_term, member)
        if leader is None or leader.paused:
            return
        for node_id in (*self.voters, *self.copying):
            member = self.running.get(node_id)
            if member is None or not self._reaches(leader, member):
                self._failing_since.setdefault(node_id, leader.host.schedule.now)
            elif member is not leader:
                member.use()
                follows = member.known_leader == leader.start.node_id
                if not follows or self.state_of(member, leader) != "current":
                    self._contact_soon(member)
                else:
                    self._failing_since.pop(node_id, None)

    def _reaches(self, own: Member, other: Member) -> bool:
        """Return whether ``own`` can reach ``other``, as :meth:`is_live` does. This models a real
        connection, so ``other`` is first resumed if its node has paused it."""
        if other.stopped and self.groups.linked(own.host, other.host):
            other.use()
        return self.is_live(own, other)

    def replicates_to(self, member: Member) -> bool:
        """Return whether ``member`` gets heartbeats from a leader: one that is another process, is
        not paused, and can reach it."""
        leader = self.leader
        if leader is None or leader is member or leader.paused:
            return False
        return self.groups.linked(leader.host, member.host)

    # Terms.

    def term_of(self, member: Member) -> int:
        return self.terms.get(member.start.node_id, 0)

    def state_of(self, follower: Member, leader: Member) -> FollowerState:
        """Return whether ``follower`` is ``current``, is ``behind``, or has a ``later term``,
        compared with the log and the term of ``leader``."""
        if self.term_of(follower) > self.term_of(leader):
            return "later term"
        self.applied(follower)
        theirs = follower.directory
        own = leader.directory
        has_log = theirs.log_end == own.log_end and len(theirs.values) == len(own.values)
        current = has_log and not self.tail and self.term_of(follower) == self.term_of(leader)
        return "current" if current else "behind"

    def adopt_term(self, member: Member, term: int) -> None:
        """Make a member a follower without a leader, because it has learned of a later term."""
        self.terms[member.start.node_id] = term
        member.flush(timings.LOG_FLUSHES)
        if self.leader is member:
            self._lose_leader()
        member.leader = member.candidate = False
        member.log_leader("")

    def _meets_later_term(self, leader: Member) -> bool:
        """Make a leader step down if a member that it reaches has a later term. Returns whether it
        has stepped down."""
        terms = [self.term_of(it) for it in self.running.values() if self.is_live(leader, it)]
        if not leader.leader or max(terms, default=0) <= self.term_of(leader):
            return False
        self.adopt_term(leader, max(terms))
        return True

    def has_quorum(self, leader: Member) -> list[Member]:
        """Return all voters that a leader reaches when it sends entries, or an empty list if they
        are no majority. Unlike :meth:`quorum`, this resumes paused members. If one has a later
        term, the leader steps down, and the list is empty."""
        for member in [*self.running.values()]:
            if member.unused and self.groups.linked(leader.host, member.host):
                member.use()
        return [] if self._meets_later_term(leader) else self.quorum(leader)

    # Leading.

    def _contact_soon(self, member: Member) -> None:
        """Schedule the leader's next attempt to contact a member. The longer the leader has been
        failing to reach that member, the longer it waits, up to ``BACKOFF``."""
        if (leader := self.leader) is not None:
            now = leader.host.schedule.now
            failing_since = self._failing_since.get(member.start.node_id, now)
            waited = now - max(self._elected_at, leader.resumed_at, failing_since)
            longest = min(max(waited, LAG), BACKOFF)
            leader.after((longest // 10, longest), self._contact, leader, member)

    def _contact(self, leader: Member, member: Member) -> None:
        """Make ``member`` follow ``leader``, if that is still the leader and can reach the
        member."""
        if leader is not self.leader or self.running.get(member.start.node_id) is not member:
            return
        if self._reaches(leader, member) and not self._meets_later_term(leader):
            self._lead(leader, member)

    def _lead(self, leader: Member, member: Member) -> None:
        """Make ``member`` adopt the leader's term, copy its log, and follow it."""
        self._failing_since.pop(member.start.node_id, None)
        if member is not leader and self.term_of(member) < self.term_of(leader):
            self.adopt_term(member, self.term_of(leader))
        self._catch_up(member)
        member.follow()

    def _note_quorum(self) -> None:
        """Restart the period after which the leader counts as stable, unless it has a majority now
        and had one at the last call."""
        if (leader := self.leader) is not None:
            has_majority = not leader.frozen and bool(self.quorum(leader))
            if not (has_majority and self._had_quorum):
                self._stable_since = leader.host.schedule.now
            self._had_quorum = has_majority

    def note_silence(self, member: Member) -> None:
        """Note that a paused member cannot respond, because its node is frozen and does not resume
        it. If that member is the leader, it no longer counts as stable, and may be deposed."""
        if member is self.leader:
            self._stable_since = member.host.schedule.now

    def check_timeout_now(self, member: Member) -> None:
        """Check a ``TimeoutNow`` that ``member`` receives. Raises Violation if it would depose a
        stable leader."""
        self._note_quorum()
        leader = self.leader
        if leader is None or member.host.schedule.now < self._stable_since + STABLE:
            return
        # A leader that has got SIGTERM may be deposed, because its node has announced the stop.
        if leader.stop_reason:
            return
        followers = [
            other for other in self.quorum(leader) if other.known_leader == leader.start.node_id
        ]
        if 2 * len(followers) > len(self.voters):
            database = f"{member.start.internal}, whose leader on {leader.host.name} has a majority"
            raise Violation("election", f"{member.host.name} starts an election for {database}")

    def timeout_now(self, member: Member) -> None:
        """Let ``member`` campaign without a pre-vote. All members that it reaches adopt its term
        and give up their leader. Those whose log is not longer than its own vote for it."""
        if self.running.get(member.start.node_id) is not member or not member.candidate:
            return
        is_voter = self.voters.get(member.start.node_id) == member.address
        others = [other for other in self.running.values() if other is not member]
        reached = [other for other in others if is_voter and self._reaches(member, other)]
        term = self.term_of(member)
        latest = max(map(self.term_of, reached), default=0)
        if latest > term:
            self.adopt_term(member, latest)
            return
        electors = [member] if is_voter else []
        for other in reached:
            if self.term_of(other) < term:
                self.adopt_term(other, term)
            node_id = other.start.node_id
            may_vote = node_id in self.voters and self.voted_in.get(node_id) != term
            if may_vote and _log_length(other) <= _log_length(member):
                self.voted_in[node_id] = term
                electors.append(other)
        for elector in electors:
            elector.flush(timings.VOTE_FLUSHES)
        # The candidate waits for its own disk, and for those of the fastest majority.
        fastest = sorted(elector.flushed_at for elector in electors)[: len(self.voters) // 2 + 1]
        stored_at = max([member.flushed_at, *fastest])
        if stored_at > member.host.schedule.now:
            member.not_before(stored_at, self._count_votes, member, term, electors, reached)
        elif 2 * len(electors) > len(self.voters):
            self._elect(member, [member, *reached])
        self.disturbed()

    def _count_votes(
        self, member: Member, term: int, electors: list[Member], reached: list[Member]
    ) -> None:
        """Count the votes of a campaign once slow disks have stored them, and elect ``member`` if
        it has a majority. Voters that have meanwhile gone on to a later term do not count, because
        they would depose it at once."""
        remaining = [
            other
            for other in (member, *reached)
            if self.is_live(member, other) and self.term_of(other) == term
        ]
        votes = sum(elector in remaining for elector in electors)
        if member in remaining and 2 * votes > len(self.voters):
            self._elect(member, remaining)
        self.disturbed()

    def _elect(self, leader: Member, electors: list[Member]) -> None:
        tail = self.tail[: int(leader.host.rng.random() * (len(self.tail) + 1))]
        self._lose_leader()
        self.leader = leader
        leader.leader = True
        self._failing_since.clear()
        self._elected_at = self._stable_since = leader.host.schedule.now
        self._had_quorum = True
        self.index = max(self.index, leader.directory.index)
        any_rolled_back = any(other.directory.rolled_back for other in (leader, *electors))
        if any_rolled_back and len(leader.directory.values) < self._committed:
            tail = []
            self.past = leader.directory.past = self.past + 1
            ledger = leader.directory.ledger
            leader_rows = {*leader.directory.values}
            for index in [at for at, rows in ledger.items() if not leader_rows.issuperset(rows)]:
                # These writes are lost (``sim.checks.rollbacks``).
                del ledger[index]
            if self.groups.on_fork is not None:
                self.groups.on_fork(leader.start.incarnation, leader.start.internal)
        leader.directory.rolled_back = False
        for index, entry in enumerate(tail, self.index + 1):
            leader.directory.commit(entry, index)
        self._advance(1 + len(tail))
        self.groups.on_elected(leader)
        for member in electors:
            self._lead(leader, member)

    def _lose_leader(self) -> None:
        """Leave the group without a leader, and end the pending entries' wait for a commit. The
        former leader's process may still believe that it leads."""
        self.term += 1
        if self.leader is not None:
            self.leader.directory.uncommitted = _rows_of_entries(self.leader.directory, self.tail)
        self.tail.clear()
        self.leader = None

    # The log.

    def commit(self, entry: Entry, reachable: list[Member]) -> None:
        """Commit the leader's pending entries up to and including ``entry``. A random majority of
        the ``reachable`` voters gets them at once, and the other members a moment later."""
        leader = self.leader
        assert leader is not None
        if entry not in self.tail:
            # The entry was already committed together with a later one.
            return
        done = self.tail.index(entry) + 1
        entries, self.tail[:done] = self.tail[:done], []
        for index, committed in enumerate(entries, self.index + 1):
            leader.directory.commit(committed, index)
        self._advance(done)
        others = [other for other in reachable if other is not leader]
        leader.host.rng.shuffle(others)
        for member in others[: len(self.voters) // 2]:
            self._catch_up(member)
        if not self._catching_up:
            self._catching_up = True
            leader.host.schedule.after(CATCH_UP, self._all_catch_up)

    def strong(self) -> None:
        """Advance the index for a strong read, which goes through the log."""
        self._advance(1)

    def _all_catch_up(self) -> None:
        self._catching_up = False
        leader = self.leader
        if leader is not None and not leader.paused:
            for member in self.running.values():
                if self.is_live(leader, member):
                    self._catch_up(member)

    def _catch_up(self, member: Member) -> None:
        """Make a follower's log and rows equal to the leader's, unless the follower has a later
        term."""
        leader = self.leader
        if leader is None or member is leader or self.term_of(member) > self.term_of(leader):
            return
        member.directory.rolled_back = False
        if member.directory.past != leader.directory.past:
            _truncate_to_common_rows(member.directory, leader.directory)
        mine = member.directory.values
        theirs = leader.directory.values
        member.directory.state = leader.directory.state
        same = min(len(mine), len(theirs))
        member.directory.entries[same:] = leader.directory.entries[same:]
        if max(member.directory.last, member.directory.index) < leader.directory.cut:
            member.directory.cut = member.directory.received = leader.directory.cut
        self._same_log(member.directory)
        if len(mine) < len(theirs):
            rows = leader.directory.logged(len(mine))
            member.directory.apply(rows, failed=member.host.fails_statements(len(rows)))
        elif len(mine) > len(theirs):
            del mine[len(theirs) :]  # Raft overwrites entries that the leader does not have

    def _same_log(self, directory: Directory) -> None:
        """Record that this replica's log has exactly the leader's committed entries."""
        directory.term = self.term
        directory.last = self.index
        directory.uncommitted = ()

    def _advance(self, entries: int) -> None:
        self.index += entries
        leader = self.leader
        if leader is not None:
            leader.directory.index = self.index
            self._same_log(leader.directory)
            self._committed = len(leader.directory.values)
            self._moved_at = leader.host.schedule.now
            self._moves.append((self._moved_at, self.index))


def _rows_of_entries(directory: Directory, entries: list[Entry]) -> tuple[Rows, ...]:
    """Return the rows that each of these entries would insert if they were applied to this
    replica."""
    state = directory.state
    rows_by_entry = list[Rows]()
    for entry in entries:
        if directory.past:
            entry.rebase(state)
        state, rows = entry.apply(state)
        rows_by_entry.append(rows)
    return tuple(rows_by_entry)


def _truncate_to_common_rows(own: Directory, leader: Directory) -> None:
    """Truncate the log of the follower's directory ``own`` to the rows that it has in common with
    the leader's, after a rollback has made their histories diverge (P71)."""
    pairs = enumerate(zip(own.values, leader.values, strict=False))
    common = next((row for row, (value, other) in pairs if value != other), len(leader.values))
    if common < len(own.values):
        own.values = own.values[:common]
        own.entries = own.entries[:common]
        own.snapshot, own.folded = min(own.snapshot, common), min(own.folded, common)
    own.past = leader.past


def _log_length(member: Member) -> tuple[int, int, int]:
    """Return a key that orders members by how complete their logs are, for elections. It compares
    the number of rows, and then the fencing token of the database's writer (``epoch``), because
    each entry that matters raises one of them. After a rollback, the newer branch wins first."""
    return member.directory.past, len(member.directory.values), member.directory.state.epoch


_READ: Final = timings.WEAK_READ


def forward(
    group: Group | None, member: Member, number: int, ordered: bool, lasts: int, entry: Entry | None
) -> None:
    """Forward request ``number`` of ``member`` to the leader, which may be ``member`` itself. If
    the leader is lost during a write, its outcome is unknown, never a failure.

    Args:
        ordered: Whether the request goes through the log.
        lasts: The duration of the statement, in µs.
        entry: What to write, or None for a read.
    """
    if group is not None and member.leader and group.leader is not member:
        _forwarded(group, member, number, -1, ordered, entry)
        return
    leader = group.leader_of(member) if group is not None else None
    if leader is not None and not member.leader and member.known_leader != leader.start.node_id:
        leader = None
    if group is None or leader is None or (entry and leader.host.disk.full):
        member.answer_after(_READ, number, "error")
        return
    leader.use()
    if entry:
        group.tail.append(entry)
    rng = member.host.rng
    schedule = member.host.schedule
    round_trip = 0 if leader is member else 2 * between(rng, timings.HOP)
    if ordered:
        leader.in_order(
            lasts + round_trip, _forwarded, group, member, number, group.term, True, entry
        )
    else:
        leader.reading_until = max(leader.reading_until, schedule.now + lasts)
        leader.host.after(
            leader,
            (lasts or between(rng, _READ)) + round_trip,
            timings.REQUEST_WORK,
            _forwarded,
            group,
            member,
            number,
            group.term,
            False,
            None,
        )


def _forwarded(
    group: Group,
    member: Member,
    number: int,
    term: int,
    ordered: bool,
    entry: Entry | None,
    held: int = 0,
) -> None:
    """Answer request ``number`` of ``member``, which was forwarded to the leader when
    ``group.term`` was ``term``. While the leader is paused or lacks a needed majority, the request
    is retried. ``held`` is how many µs it has waited so far in a leader that its node could have
    made step down."""
    leader = group.leader if group.term == term else None
    reachable: list[Member] = []
    failure = "reset" if entry else "error"
    if leader is not None:
        leader.use()
    # A leader that has been replaced does not know that. So it keeps its requests waiting, as any
    # leader without a majority does.
    holder = member if leader is None and member.leader and group.leader is not member else leader
    if holder is None:
        member.answer_later(number, failure)
    elif (
        leader is None or leader.paused or (ordered and not (reachable := group.has_quorum(leader)))
    ):
        is_watched = holder.host.node_responds() and not (holder.paused or holder.stop_reason)
        held = held + timings.RAFT_RETRY if is_watched else 0
        if held > MAX_HOLD:
            subject = f"{holder.host.name} leads {holder.start.internal} without a majority"
            raise Violation("P81", f"{subject}, and has held a request for {held // SECOND} s")
        arguments = group, member, number, term, ordered, entry, held
        member.host.schedule.after(timings.RAFT_RETRY, _forwarded, *arguments)
    else:
        if entry:
            group.commit(entry, reachable)
        elif ordered:
            group.strong()
        if group.groups.linked(member.host, leader.host):
            rows = leader.directory.values
            member.answer_later(number, "ok", rows, len(rows))
        else:
            member.answer_later(number, failure)


def join(groups: Groups, joiner: Member, attempt: int) -> None:
    """Model rqlited's ``-join``, which tries each address until a leader admits the process. The
    process exits if the last attempt fails."""
    start = joiner.start
    for address in start.join:
        peer = groups.bound.get((address, start.incarnation))
        group = groups.of(peer.directory) if peer is not None else None
        if peer is None or group is None:
            continue
        if groups.linked(joiner.host, peer.host):
            peer.use()
        if peer.paused:
            continue
        knows_leader = groups.linked(joiner.host, peer.host) and group.leader_of(peer) is not None
        if knows_leader and group.admit(joiner):
            return
    if attempt == timings.JOIN_ATTEMPTS:
        joiner.end(1, "crashed", "it could not join")
    else:
        quick = attempt < timings.JOIN_QUICK_ATTEMPTS
        joiner.after(
            timings.JOIN_INTERVAL if quick else timings.JOIN_SLOWLY,
            join,
            groups,
            joiner,
            attempt + 1,
        )
