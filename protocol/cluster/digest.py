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
"""The size in bytes of the shortened hash by which a ``SyncPage`` lists a record. It only has to
distinguish two versions of the same record."""


def leaf_of(incarnation: str) -> int:
    """Return the number of the tree's leaf that covers this incarnation. It is a hash of the id, so
    every node computes the same number."""
    return hashlib.blake2b(incarnation.encode(), digest_size=2).digest()[0] % limits.BUCKETS


def replace(state: NodeState, incarnation: str, row: bytes | None) -> None:
    """Update the tree after a record has changed. ``row`` is the encoded new record, or None if the
    database was dropped."""
    new = 0 if row is None else _hash(row)
    leaf = leaf_of(incarnation)
    _xor_leaf(state.leaves, leaf, state.hashes.pop(incarnation, 0) ^ new)
    state.root = b""
    if row is not None:
        state.hashes[incarnation] = new
        state.in_leaf.setdefault(leaf, set()).add(incarnation)
    else:
        state.in_leaf.get(leaf, set[str]()).discard(incarnation)


def replace_key(state: NodeState, key: ApiKey) -> None:
    """Update the tree for a new or changed API key. Call this before ``state.keys`` is updated,
    because the hash of the old value has to be removed."""
    _swap(state, key_leaf_of(key), state.keys.get(key.digest), key)


def replace_limit(state: NodeState, limit: AppLimit) -> None:
    """Update the tree with an application's new limit. Limits share the leaves of the API keys."""
    _swap(state, leaf_of(limit.app), state.quotas.get(limit.key), limit)


def _swap(state: NodeState, leaf: int, old: object, new: object) -> None:
    """Replace the hash of ``old`` by that of ``new`` in one leaf of the API keys and limits.
    ``old`` is None for a new entry."""
    before = 0 if old is None else _hash(codec.encode(old))
    _xor_leaf(state.key_leaves, leaf, _hash(codec.encode(new)) ^ before)
    state.root = b""


def key_leaf_of(key: ApiKey) -> int:
    return key.sha256[0] % limits.BUCKETS


def _hash(row: bytes) -> int:
    return int.from_bytes(hashlib.blake2b(row, digest_size=SIZE).digest(), "big")


def short(state: NodeState, incarnation: str) -> bytes:
    """Return the first ``SHORT`` bytes of a record's hash. Two nodes compare them to see whether
    they have the same version of the record."""
    return (state.hashes[incarnation] >> (8 * (SIZE - SHORT))).to_bytes(SHORT, "big")


def leaves(state: NodeState) -> bytes:
    """Encode the tree's non-empty leaves of database records, for a ``SyncRequest``. Each leaf
    takes one byte for its number and ``SIZE`` bytes for its hash."""
    return _encode_leaves(state.leaves)


def key_leaves(state: NodeState) -> bytes:
    """Encode the leaves of the API keys, in the format of :func:`leaves`."""
    return _encode_leaves(state.key_leaves)


def _xor_leaf(leaves: dict[int, int], leaf: int, by: int) -> None:
    # An emptied leaf is removed, so that equal directories have equal roots.
    changed = leaves.pop(leaf, 0) ^ by
    if changed:
        leaves[leaf] = changed


def _encode_leaves(leaves: dict[int, int]) -> bytes:
    return b"".join(
        [leaf.to_bytes(1, "big") + leaves[leaf].to_bytes(SIZE, "big") for leaf in sorted(leaves)]
    )


def _decode_leaves(encoded: bytes) -> dict[int, int]:
    """Decode the output of :func:`_encode_leaves` into a hash for each leaf number. Bytes beyond
    the size of a full tree are ignored."""
    width = 1 + SIZE
    upto = min(len(encoded), limits.BUCKETS * width)
    return {
        encoded[at]: int.from_bytes(encoded[at + 1 : at + width], "big")
        for at in range(0, upto, width)
    }


def root(state: NodeState) -> bytes:
    """Return the root hash of the tree, which covers records, API keys and limits. It is cached
    until a leaf changes, so a heartbeat need not compute it."""
    if not state.root:
        records = leaves(state)
        keys = key_leaves(state)
        state.root = hashlib.blake2b(
            len(records).to_bytes(2, "big") + records + keys, digest_size=SIZE
        ).digest()
    return state.root


def differing(state: NodeState, theirs: bytes) -> list[int]:
    """Return the numbers of the leaves in which this node's records differ from a peer's, in
    ascending order. ``theirs`` is the peer's result of :func:`leaves`."""
    return _differing(state.leaves, theirs)


def differing_keys(state: NodeState, theirs: bytes) -> list[int]:
    """Return the numbers of the leaves in which this node's API keys or limits differ from a
    peer's, in ascending order. ``theirs`` is the peer's result of :func:`key_leaves`."""
    return _differing(state.key_leaves, theirs)


def _differing(ours: dict[int, int], theirs: bytes) -> list[int]:
    others = _decode_leaves(theirs)
    return sorted(
        [leaf for leaf in ours.keys() | others.keys() if ours.get(leaf) != others.get(leaf)]
    )
