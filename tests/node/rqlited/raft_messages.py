"""Messages that tests send to a Raft port themselves."""

from typing import Final

import msgspec

from runtime.node.rqlited.raft import _RAFT, _TIMEOUT_NOW

TIMEOUT_NOW: Final = _RAFT + _TIMEOUT_NOW + msgspec.msgpack.encode({"ProtocolVersion": 3})
"""All that a new connection sends to make a member campaign."""
