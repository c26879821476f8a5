"""The engine: a pure state machine that makes all decisions of a node.

``Node.step(input) -> effects`` is the only entry point. It reads no clock, socket, file or random
number, so ``runtime`` and ``sim`` run the same code, and any run can be replayed. Begin with
``node`` (which handler gets what), ``inputs`` and ``effects``. Then read ``charts`` and ``state``.

- ``charts``: the declared state machines of a replica
- ``state``: what a node holds in memory
- ``wire``: messages, durable rows, and their encoding
- ``cluster``: liveness, epochs, the directory of databases, API keys, placement
- ``create``: the creation of a database
- ``serve``: gates, routing, and reads of hibernating databases
- ``hibernate``: the vote, the seal, the stop and the wake
- ``history``: when logs are archived and uploaded, and eviction
- ``membership``: the replacement of lost replicas, rebuilds, decommissioning and resizing
- ``reconfigure``: the end of a generation, for restores, recoveries and repairs without a wake
- ``replica``: one rqlited process, its admission and elections
- ``drop``: the drop of a database, and quarantine
- ``report``: status, recordings and generated pages

A *record* is a database's entry in the directory: its members and its phase. Its members change it
as in Paxos: an *epoch* is a ballot number (not Raft's term), and a *promise* rejects lower ones. A
*gate* admits queries to one replica. A *seal* certifies that hibernating replicas are identical.

Numbers such as P5 (protocol rule) and R44 (requirement) refer to ``specs/design/``.
"""
