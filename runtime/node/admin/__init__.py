"""The services with which operators manage and observe a cluster.

Start with :mod:`runtime.common.operations.admin`, which declares what they can do. ``feature`` adds
the handlers to a node.

- ``control`` receives the operations of all features, from the control socket and from the
  gateway, and logs each change in :mod:`runtime.node.services.audit`. :mod:`torpor.cli.rpc` is
  the client of that socket. ``repetitions`` honours their idempotency keys.
- ``databases``, ``applications`` and ``nodes`` have the handlers for those subjects.
- ``revocations`` keeps a revoked key from creating keys and tokens.
- ``suspension`` blocks a database's requests, or protects it from a drop.
- ``tenants`` names the databases that use their whole share of a node, and cancels their work.
- ``redundancy`` checks whether a node can be stopped.
- ``rotation`` replaces the cluster secret while the cluster serves.
- ``name_files`` restarts the rqlited processes that cannot read a replaced ``/etc/hosts``.
- ``monitor`` collects the view of the whole cluster, and ``status`` turns it into the JSON of
  ``torpor status``. ``health``, ``pace``, ``peer_ports`` and ``shared_settings`` each contribute
  one kind of finding.
- ``metrics`` starts :mod:`runtime.gateway.metrics_server`, which serves Prometheus.
"""
