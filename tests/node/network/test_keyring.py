"""Tests of which peers the cluster's secrets admit, and of how rotations merge (P77)."""

from __future__ import annotations

import os
from itertools import permutations
from pathlib import Path

import pytest
import trio

from runtime.node.admin.rotation import credentials
from runtime.node.network import identity
from runtime.node.network.keyring import KEPT, Keyring, Secret
from runtime.node.network.network import PeerUnreachable
from tests.node.network.transport_world import SECRET, beat, hostile, station, stations


def rotated(keyring: Keyring, *members: str, tokens_until: int = 0) -> Keyring:
    secret = Secret(keyring.current.number + 1, os.urandom(32), tokens_until, members)
    return keyring.merged([secret])


def admits(own: Keyring, other: Keyring, peer: str) -> bool:
    return own.greeted("me", peer, other.greeting(peer, "me"))


def test_P77_an_old_secret_admits_only_a_member_that_is_not_retired() -> None:
    old = Keyring(SECRET)
    new = rotated(old, "me", "down", "retired")
    new.retired = lambda: {"retired"}
    assert [admits(new, old, peer) for peer in ("down", "retired", "other")] == [True, False, False]
    assert admits(new, Keyring.parse(new.text()), "joiner")
    assert not new.greeted("me", "other", new.greeting("joiner", "me")), "a replayed proof"
    assert not new.greeted("me", "other", new.greeting("me", "other")), "a reflected proof"
    assert [new.entitled(peer) for peer in ("down", "joiner", "retired", "other")] == [
        *(True, True, False, False)
    ]


def test_P77_only_a_peer_that_has_this_nodes_secret_can_exclude_it() -> None:
    old, excluded = Keyring(SECRET), list[tuple[str, bool]]()
    new = rotated(old, "member")
    old.on_excluded = new.on_excluded = lambda by, retired: excluded.append((by, retired))
    assert admits(new, rotated(old), "member")  # its own rotation has left this node out
    assert excluded == []
    assert not admits(old, new, "member")
    assert excluded == [("member", False)]


def test_rotations_merge_in_any_order_and_the_earliest_end_of_tokens_counts() -> None:
    base = Keyring(SECRET)
    rings = [rotated(base, "a", tokens_until=50), rotated(base, "b", tokens_until=20)]
    rings.append(rotated(rings[0], "c", tokens_until=90))
    texts: set[bytes] = set()
    for order in permutations(rings):
        merged = base
        for ring in order:
            merged = merged.merged(ring.rotations)
        texts.add(merged.text())
        assert merged.current == rings[2].current
        ends = [key.until for key in credentials(merged).token_keys]
        assert (ends[0], ends[-2], ends[-1]) == (20, 90, 0)
    assert len(texts) == 1


def test_rotations_without_a_token_deadline_leave_the_token_keys_unchanged() -> None:
    keyring = rotated(Keyring(SECRET), tokens_until=50)
    before = credentials(keyring)
    for _ in range(2 * KEPT):
        keyring = rotated(keyring)
    assert credentials(keyring) == before


def test_restored_cluster_has_the_old_credentials_until_it_ends_the_tokens() -> None:
    old = credentials(rotated(Keyring(SECRET), tokens_until=50))
    keyring = Keyring.parse(Keyring(os.urandom(32), inherited=old).text())
    assert credentials(rotated(keyring)) == old
    new = credentials(rotated(keyring, tokens_until=70))
    assert (new.ca_key, [key.until for key in new.token_keys]) == (old.ca_key, [50, 70, 0])
    assert old.join(new) == new.join(old) == new


def test_P77_keyring_file_is_bounded_and_an_older_copy_never_replaces_it(tmp_path: Path) -> None:
    identity.mint(tmp_path)
    keyring = identity.load(tmp_path).keyring
    (copy := tmp_path / "copy").touch(0o600)
    copy.write_bytes(keyring.text())
    for _ in range(2 * KEPT):
        keyring = rotated(keyring, "a")
    assert (len(keyring.secrets), keyring.secrets[0].number) == (KEPT, KEPT + 1)
    identity.store(tmp_path, keyring)
    identity.adopt(tmp_path, copy)
    assert identity.load(tmp_path).keyring == keyring
    assert repr(keyring.current.key) not in repr(identity.load(tmp_path))
    copy.write_bytes(keyring.text()[:-9])
    with pytest.raises(identity.IdentityUnusable, match="not a cluster secret"):
        identity.adopt(tmp_path, copy)


@pytest.mark.slow
async def test_P77_rotation_disconnects_a_peer_that_it_excludes(
    tmp_path: Path,
) -> None:
    """The broadcasts of that peer are ignored too, even if a member without the new secret forwards
    them."""
    async with stations(tmp_path, 2) as (a, behind), trio.open_nursery() as nursery:
        left = station(tmp_path, "left", a, behind)
        await left.start(nursery)
        await left.meets(a, behind)
        await left.says(beat("before"), a, behind)
        keyring = a.who.keyring
        keyring.rotations, keyring.holders = rotated(keyring, a.peer, behind.peer).rotations, set()
        await a.loses(left.peer)
        await left.says(beat("after"), behind)
        await behind.says(beat("later"), a)
        assert a.senders_of("after") == []
        with pytest.raises(PeerUnreachable):
            await left.network.request(a.peer, "any", b"", 0.1)
        async with hostile("outsider", a, behind) as says:
            assert (await says()).startswith("refused")
        assert a.network.connected() == {behind.peer}
        await left.stop()
