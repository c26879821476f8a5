"""The ``torpor`` command, for operators and for users of a database.

``torpor sql``, ``export`` and ``import`` work with one database, at a terminal or in a script. They
use a gateway and a key, like any other client.

Start with ``torpor``, which collects the commands. Most are in a file whose name ends in
``_commands`` or ``_command``. The others are in ``up`` and ``recovery``.

- ``global_options`` declares the options that all commands share, and ``resolver`` finds the
  cluster and the key from them. ``profiles`` has the saved logins.
- ``admin`` sends an operation to a node's control socket, or through ``remote`` to a gateway.
- ``target`` is a command's database, and ``errors`` has the exit codes.
- ``output`` and ``screen`` print text and tables, and escape them. ``webhooks`` posts changes.
- ``session`` is the SQL shell, ``statements`` splits its input, and ``results`` prints its rows.
- ``transfers`` exports a database, ``importing/`` imports one, and ``extracting/`` makes SQLite
  files with no node running. ``progress`` draws their progress bars.
- ``mcp_server`` has the tools of ``torpor mcp``.
"""
