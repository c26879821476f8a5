"""The simulated machines, their nodes, gateways and clients, and the network between them.

Nothing here imports ``sim.checks``. From the bottom up:

- ``environment``, ``trace``, ``moments``, ``paths``, ``wire``, ``releases``: what all machines
  share.
- ``site``, ``gateway``, ``answers``: base classes that keep the imports acyclic.
- ``query``, ``worker``, ``sessions``, ``forwarding``, ``sealed_reads``, ``leases``: the gateway.
- ``node``, ``execute``, ``sealed_files``, ``origin_files``, ``histories``, ``pauses``,
  ``gray_failures``: the node process around the engine.
- ``network``, ``machine``, ``client``, ``world``: the whole.
"""
