"""Messages between nodes, over libp2p (R7). The rest of the node uses only ``network``.

- Three channels: ``direct`` (one peer), ``gossip`` (all peers; with ``duplicates``) and ``rpc``.
- Queues and framing: ``outbox``, ``inbox``, ``framing``. Limits: ``bounds``, ``admission``.
- Peers: ``identity``, ``keyring`` (who is admitted), ``addresses``, ``book``.
- libp2p itself, with workarounds for its measured faults: ``session``, ``host``, ``muxer``.

Importing this package does not import libp2p, which takes 0.5-0.9 s and is loaded in a thread."""
