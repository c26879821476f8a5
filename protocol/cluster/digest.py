"""A two-level Merkle tree of the directory, by which nodes find where their directories differ.

Each heartbeat carries the root. Nodes whose roots differ compare the 256 leaves. Nothing is hashed
that changes with every query, or that only one node need have seen (P21). A leaf is the xor of its
records' hashes, so one change costs one hash. API keys have their own leaves under the same root,
so a node notices a missed key or revocation in the same way (P23).
"""

from __future__ import annotations

import hashlib

from protocol import limits
from protocol.state.node import NodeState
from protocol.wire import codec
from protocol.wire.records import ApiKey, AppLimit

SIZE = 16
"""The size in bytes of a hash, of a leaf and of the root."""
SHORT = 8
"""The size in bytes of a record's hash in a page. It is enough to distinguish two versions of one
incarnation."""


def leaf_of(incarnation: str) -> int:
    """Return the leaf to which an incarnation belongs. The leaf is the same on every node."""
    return hashlib.blake2b(incarnation.encode(), digest_size=2).digest()[0] % limits.BUCKETS


def replace(state: NodeState, incarnation: str, row: bytes | None) -> None:
    """Update the tree with a record's new stored bytes, or with None when it is dropped."""
    new = 0 if row is None else _hash(row)
    leaf = leaf_of(incarnation)
    _change(state.leaves, leaf, state.hashes.pop(incarnation, 0) ^ new)
    state.root = b""
    if row is not None:
        state.hashes[incarnation] = new
        state.in_leaf.setdefault(leaf, set()).add(incarnation)
    else:
        state.in_leaf.get(leaf, set[str]()).discard(incarnation)


def replace_key(state: NodeState, key: ApiKey) -> None:
    """Update the tree with a key's new value, in place of the known one."""
    _swap(state, key_leaf_of(key), state.keys.get(key.digest), key)


def replace_limit(state: NodeState, limit: AppLimit) -> None:
    """Update the tree with an application's new limit. Limits share the leaves of the API keys."""
    _swap(state, leaf_of(limit.app), state.quotas.get(limit.key), limit)


def _swap(state: NodeState, leaf: int, known: object, new: object) -> None:
    before = 0 if known is None else _hash(codec.encode(known))
    _change(state.key_leaves, leaf, _hash(codec.encode(new)) ^ before)
    state.root = b""


def key_leaf_of(key: ApiKey) -> int:
    return key.sha256[0] % limits.BUCKETS


def _hash(row: bytes) -> int:
    return int.from_bytes(hashlib.blake2b(row, digest_size=SIZE).digest(), "big")


def short(state: NodeState, incarnation: str) -> bytes:
    """Return the short hash of one record, as the lists that are sent to other nodes contain it."""
    return (state.hashes[incarnation] >> (8 * (SIZE - SHORT))).to_bytes(SHORT, "big")


def leaves(state: NodeState) -> bytes:
    """Encode the leaves of the records that are not empty. Each leaf takes one byte for its number
    and ``SIZE`` bytes for its hash."""
    return _joined(state.leaves)


def key_leaves(state: NodeState) -> bytes:
    """Encode the leaves of the API keys, in the format of :func:`leaves`."""
    return _joined(state.key_leaves)


def _change(leaves: dict[int, int], leaf: int, by: int) -> None:
    # An emptied leaf is removed, so that equal directories have equal roots.
    changed = leaves.pop(leaf, 0) ^ by
    if changed:
        leaves[leaf] = changed


def _joined(leaves: dict[int, int]) -> bytes:
    return b"".join(
        [leaf.to_bytes(1, "big") + leaves[leaf].to_bytes(SIZE, "big") for leaf in sorted(leaves)]
    )


def _parted(joined: bytes) -> dict[int, int]:
    """Decode the output of :func:`_joined`. Whatever the bytes are, the result is at most a full
    tree."""
    width = 1 + SIZE
    upto = min(len(joined), limits.BUCKETS * width)
    return {
        joined[at]: int.from_bytes(joined[at + 1 : at + width], "big")
        for at in range(0, upto, width)
    }


def root(state: NodeState) -> bytes:
    """Return the digest of all leaves. It is computed once for each change, not for each
    heartbeat."""
    if not state.root:
        records = leaves(state)
        keys = key_leaves(state)
        state.root = hashlib.blake2b(
            len(records).to_bytes(2, "big") + records + keys, digest_size=SIZE
        ).digest()
    return state.root


def differing(state: NodeState, theirs: bytes) -> list[int]:
    """Return the leaves in which this node's records differ from ``theirs``, in ascending order."""
    return _differing(state.leaves, theirs)


def differing_keys(state: NodeState, theirs: bytes) -> list[int]:
    """Return the leaves in which this node's API keys differ from ``theirs``, in ascending
    order."""
    return _differing(state.key_leaves, theirs)


def _differing(ours: dict[int, int], theirs: bytes) -> list[int]:
    others = _parted(theirs)
    return sorted(
        [leaf for leaf in ours.keys() | others.keys() if ours.get(leaf) != others.get(leaf)]
    )
