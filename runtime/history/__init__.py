"""The history of databases: each member's Raft log, archived, with checkpoints (decision 0059).

From the ground up: ``segment`` is the file format, ``timeline`` plans over file names, ``replay``
applies writes, ``directory`` is one history on one disk, ``peers`` reads those of other nodes, and
``service`` is the node's interface to all of them."""
