"""The engine: a pure state machine that makes all decisions of a node.

``Node.step(input) -> effects`` is the only entry point. It reads no clock, socket, file or random
number, so ``runtime`` and ``sim`` run the same code, and any run can be replayed. Begin with
``node`` (which handler gets what), ``inputs`` and ``effects``. Then read ``charts`` and ``state``.

The folders are layers. Each one imports only from those that follow it in this list, which
import-linter checks (``pyproject.toml``):

- ``dispatch``: the handlers of inputs that concern several features, such as a restart
- ``report``: the status, and the generated pages
- ``history``: the eviction of databases to the bucket, and the wakes that complete their history
- ``balance``: the moves of replicas and leaders that even out the load of the nodes
- ``reconfigure``: the end of a generation, for restores, recoveries and repairs without a wake
- ``membership``: the replacement of lost replicas, rebuilds, decommissioning and resizing
- ``drop``: the drop of a database, and quarantine
- ``hibernate``: the vote, the seal, the stop and the wake
- ``create``: the creation of a database
- ``replica``: one rqlited process, its admission, its elections and the archiving of its log
- ``serve``: routing, and reads of hibernating databases
- ``planner``: which members a database should have next
- ``cluster``: liveness, epochs, the directory of databases, API keys, placement
- ``local``: promises, gates, and the other small changes to a replica that every feature makes
- ``state``: what a node holds in memory
- ``charts``: the declared state machines of a replica
- ``wire``: messages, durable rows, and their encoding

``recording``, the format of the flight recorder, is a layer above ``node``. ``workers`` has the
inputs and effects that gateway workers exchange with the engine. Every handler gets a ``turn``,
which is the context of one step. ``config`` has the engine's settings, ``limits`` its constants,
``ids`` the names and ids of databases and members, and ``timers`` its timers. ``invariants`` and
``deadlines`` check the state after a step. ``congestion`` has the rules for lag and for queues,
which the runtime's processes apply too.

Numbers such as P5 (protocol rule) and R44 (requirement) refer to ``specs/design/``.
"""
