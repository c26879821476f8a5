"""How nodes find, authenticate and reach each other. Their messages travel over libp2p (R7).

Start with ``network``, which is the one interface through which the node sends.

- There are three channels: ``direct`` (one peer), ``gossip`` (all peers; with ``duplicates``) and
  ``rpc``. ``peer_query`` uses the last one to put a question to many nodes.
- ``outbox``, ``inbox`` and ``framing`` queue and frame messages. ``bounds`` and ``admission`` limit
  what a peer can consume.
- ``identity`` has the node's keys, and ``keyring`` the secrets that admit a peer. ``addresses`` and
  ``book`` say where nodes listen.
- ``session``, ``host`` and ``muxer`` run libp2p itself, with workarounds for its measured faults.
- ``certificates`` and ``cluster_ca`` issue the TLS certificates of gateways.
- ``join/`` gives the cluster's secret to a new machine.

Importing this package does not import libp2p, which takes 0.5-0.9 s and is loaded in a thread.
"""

import sys
from pathlib import Path
from types import ModuleType
from typing import Final

VENDORED: Final = Path(__file__).with_name("vendored")
"""The folder in which the wheel has its libp2p. It comes first on the path, because this package
replaces internals of that version. In a clone, ``make`` installs libp2p instead."""
_NOT_INSTALLED: Final = ("coincurve", "miniupnpc")
"""libp2p imports these for secp256k1 keys and for UPnP. Nodes use neither, and neither has a wheel
for Python 3.14. So libp2p gets empty modules, and a peer with such a key fails its handshake."""

sys.path.insert(0, str(VENDORED))
sys.modules.update({name: ModuleType(name) for name in _NOT_INSTALLED})
