"""A worker's sandboxes, and the limits on what they take. :mod:`runtime.sandbox` runs in them.

Start with ``sandboxes``, which gives each job a process.

- ``processes`` has the forked processes, and ``child`` is the socket to one of them.
- ``budgets`` limits what the sandboxes of one database take together, and grants page caches.
- ``stages`` keeps the edits of a large transaction, and ``storage`` enforces the quotas.
- ``files`` starts the sandboxes of imports and exports.
"""
