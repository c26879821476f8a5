"""What nodes agree on, apart from the life of any one database. Begin with ``liveness``.

- Nodes: ``liveness`` (heartbeats), ``known_nodes`` (who counts for majorities), ``maintenance``,
  ``twins`` (duplicate peer ids), ``rollback`` (restored stores), ``placement``.
- Epochs: ``promises`` (the member's side), ``epochs`` (the coordinator's), ``replica_status``.
- The directory: ``directory``, ``keys``, ``tokens``, ``quotas``; ``digest`` and ``directory_sync``
  replicate it.
"""
