"""What operators use to manage and to observe a cluster.

Start with ``control``, which runs the operations of :mod:`runtime.operations` for the control
socket and for the gateway, and notes each change in :mod:`runtime.audit`.

- ``rpc`` is the client of the control socket.
- ``rotation`` replaces the cluster secret while the cluster serves.
- ``monitor`` collects the view of the whole cluster, and ``status`` turns it into the JSON of
  ``torpor status``. ``health``, ``pace`` and ``raft_ports`` each contribute one kind of finding.
- ``metrics/`` serves the metrics to Prometheus.
"""
