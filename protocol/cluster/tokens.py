"""Revokes all tokens of one database, by raising the token generation in its record (P24).

Gateways sign tokens, and nothing stores them. A token names an incarnation and its generation, so
the drop of a database revokes its tokens too. No replica takes part, so nothing wakes.

The generation merges by maximum. A revocation has three phases, each with a majority of all nodes:

    read      learn the highest reserved generation, since this node may have missed a revocation
    reserve   store the next one as reserved, which revokes nothing yet
    publish   store it as the generation, which a restarted node learns while it syncs (P61)

So every generation in a token was reserved on a majority, and any later revocation exceeds it. That
also holds if its own revocation failed, and only one node has ever issued tokens with it.

The response also waits for the other live nodes, so that no gateway then accepts an old token, or
signs one that is already revoked. A node that is cut off learns it by anti-entropy.
"""

from __future__ import annotations

from typing import Final

from protocol import limits
from protocol.cluster import epochs
from protocol.cluster.known_nodes import majority
from protocol.effects import Problem
from protocol.ids import Peer
from protocol.inputs import RevokeTokens
from protocol.state.node import NodeState, Revocation, RevocationPhase
from protocol.turn import Turn
from protocol.wire.messages import TokenGenerationRequest, TokenGenerationResponse

NEXT: Final[dict[str, RevocationPhase]] = {"read": "reserve", "reserve": "publish"}
_DROPPED: Final = "the database was dropped, which has revoked its tokens"


def on_revoke(turn: Turn, order: RevokeTokens) -> None:
    state = turn.state
    record = state.records.get(order.incarnation)
    if record is None:
        turn.answer(order.request, None, _DROPPED)
        return
    app = record.creation.app
    if (
        sum(revocation.app == app for revocation in state.revocations.values())
        >= limits.REVOCATIONS
    ):
        turn.answer(order.request, "busy", f"{limits.REVOCATIONS} revocations are running: retry")
        return
    # The key is unique, so that no response to an earlier revocation matches it.
    key = f"{state.process}/{order.request}"
    deadline = turn.now + limits.REVOCATION_WINDOW
    state.revocations[key] = Revocation(order.request, app, order.incarnation, deadline)
    on_timer(turn, key)


def on_timer(turn: Turn, key: str) -> None:
    """Send the request of the current phase to the nodes that have not confirmed it. End the
    revocation instead if its deadline has passed, or the database was dropped."""
    state = turn.state
    revocation = turn.state.revocations[key]
    record = state.records.get(revocation.incarnation)
    missing = _missing(state, revocation)
    if record is None:
        _end(turn, key, None, _DROPPED)
    elif turn.now < revocation.deadline:
        turn.after("revocation", key, limits.REVOCATION_REPEAT)
        for peer in missing:
            turn.send(peer, TokenGenerationRequest(key, record.with_tokens(*_wanted(revocation))))
    elif has_majority(state, revocation) and revocation.phase == "publish":
        _succeed(turn, key)
    else:
        what = (
            "may not be revoked on all nodes"
            if revocation.phase == "publish"
            else "are not revoked"
        )
        detail = f"the tokens {what}: a majority of the nodes must respond, so retry once they do"
        _end(turn, key, "members-unheard", f"{detail}; no response from {', '.join(missing)}")


def _wanted(revocation: Revocation) -> tuple[int, int]:
    """Return the token generation and the reserved generation that a node must at least have stored
    for its response to confirm the revocation's current phase."""
    new = revocation.generation
    return {"read": (0, 0), "reserve": (0, new), "publish": (new, new)}[revocation.phase]


def on_request(turn: Turn, sender: Peer, message: TokenGenerationRequest) -> None:
    """Report the stored token generations. The caller has already merged the request's record. A
    syncing node does not respond, because it may have lost what it had stored (P61)."""
    record = turn.state.records.get(message.record.incarnation)
    if record is not None and not turn.state.syncing:
        stored = record.token_generation, record.token_reserved
        turn.send(sender, TokenGenerationResponse(message.round, *stored))


def on_response(turn: Turn, sender: Peer, message: TokenGenerationResponse) -> None:
    revocation = turn.state.revocations.get(message.round)
    if revocation is None:
        return
    generation, reserved = _wanted(revocation)
    if message.generation < generation or message.reserved < reserved:
        # This is the response to an earlier phase.
        return
    revocation.confirmed.add(sender)
    if revocation.phase == "read":
        revocation.generation = max(revocation.generation, message.reserved + 1)
    if not has_majority(turn.state, revocation):
        return
    if revocation.phase != "publish":
        revocation.phase, revocation.confirmed = NEXT[revocation.phase], set()
        revocation.deadline = turn.now + limits.REVOCATION_WINDOW
        on_timer(turn, message.round)
    elif not awaited(turn, revocation):
        _succeed(turn, message.round)


def has_majority(state: NodeState, revocation: Revocation) -> bool:
    return len(revocation.confirmed.intersection(state.known)) >= majority(len(state.known))


def awaited(turn: Turn, revocation: Revocation) -> bool:
    """Return whether some live node has not confirmed the revocation's current phase yet."""
    return bool(epochs.live(turn, _missing(turn.state, revocation)))


def _missing(state: NodeState, revocation: Revocation) -> tuple[Peer, ...]:
    return tuple(peer for peer in state.known if peer not in revocation.confirmed)


def _succeed(turn: Turn, key: str) -> None:
    revocation = turn.state.revocations[key]
    record = turn.state.records.get(revocation.incarnation)
    missing = _missing(turn.state, revocation)
    name = record.creation.internal if record else ""
    because = "a majority has stored their next generation"
    turn.decide(
        "tokens revoked", None, because, "P24", database=name, generation=revocation.generation
    )
    unreached = (
        "; these nodes did not respond, and will reject the old tokens once they are reachable: "
        f"{', '.join(missing)}"
    )
    _end(turn, key, None, f"its tokens are revoked{unreached if missing else ''}")


def _end(turn: Turn, key: str, problem: Problem | None, detail: str) -> None:
    turn.cancel("revocation", key)
    turn.answer(turn.state.revocations.pop(key).request, problem, detail)
