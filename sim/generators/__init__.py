"""Scenario generators for ``python -m sim fuzz --profile NAME``. Read ``cluster`` first.

Each generator aims at situations that the others rarely reach. A seed must keep its meaning, so a
choice that is added to a generator draws from a random stream of its own. For the same reason
the number and the order of the draws must not change, which is why some values are drawn and then
not used. An entry that is listed several times in a choice is that much more likely.

- ``basic``, ``cluster``: general faults, on one node or many.
- ``creations``, ``members``, ``replacements``, ``drops``, ``restores``, ``operators``: faults
  during an operation.
- ``histories``: forks, uploads and evictions.
- ``pauses``: faults during pauses, leases and elections.
- ``balancing``: faults while awake replicas and leaders spread over new nodes.
- ``durability``: the known ways to lose an acknowledged write.
- ``rollbacks``: a data directory is put back to a backup.
- ``upgrades``: rolling upgrades, and nodes that go back to their release.
- ``unhealthy``: nodes that are up but cannot host replicas, and machines at new addresses.
- ``apart``, ``late``: one-way partitions, and delayed messages.
- ``lives``, ``healing``, ``calm``: soak runs, recovery without clients, and no faults at all.
"""
