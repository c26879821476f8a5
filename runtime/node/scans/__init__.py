"""Reads many databases on their members, without changing or waking any.

:mod:`runtime.node.migrations` scans to rehearse migrations, and :mod:`runtime.node.fleet` to run a
query. Each of them defines a *task* (what to do with a database), a *finding* (the result for one
database), and the sandbox program that runs the task.

- :mod:`runtime.common.tasks.scans` says what such a feature has to declare. Start there.
- ``selection`` finds the databases that match a pattern, one page at a time.
- ``scanner`` shares the databases among the nodes, and gives their files to sandboxes.

:mod:`runtime.sandbox.scan` has what the programs in those sandboxes share.
"""
