"""How nodes talk to each other, over libp2p (R7).

The rest of the node sees one small interface (:mod:`runtime.transport.network`). Every fault of
py-libp2p that was measured is handled behind it, in the file that its line in
``specs/design/architecture.md`` names.

Importing this package does not import libp2p. That takes 0.5-0.9 s, and a start does it while the
gateway's workers start.
"""
