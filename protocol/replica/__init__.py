"""Runs this node's replica of a database: its lifecycle and its rqlited process.

- ``transitions`` drives the lifecycle chart, and ``process`` starts, probes and stops rqlited.
- ``bootstrap`` decides whether a start begins a Raft group, from what ``origin`` has fetched.
- ``admission`` limits concurrent starts, and evicts idle databases to make room.
- ``startup`` handles slow and failed starts, and ``election`` speeds up Raft's elections.
- ``outcomes`` dispatches the results of effects, and ``reconcile`` acts on other nodes' records.
- ``boot`` rebuilds the state after a restart, and ``orphans`` clears data without a replica.
- ``endings`` cancels the rounds that this node coordinates."""
