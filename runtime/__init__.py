"""Runs the engine on real machines: feeds it inputs and executes its effects.

Each kind of process has one folder, because the process decides what code may access. Each
``__init__.py`` says where to start reading. ``make lint`` checks that the three kinds of process
import none of each other's code, and that imports respect the layers that ``pyproject.toml`` lists.

- ``node/`` runs on trio. It has the engine, the cluster's secret and the data directory.
- ``gateway/`` is a gateway worker, which runs on asyncio. It authenticates a client's request,
  routes it to the leader, and replicates its writes.
- ``sandbox/`` is confined, and is the only process that opens a tenant's database. It runs
  statements and migrations, and reads the files of imports and exports.
- ``common/`` has what several of these processes use, such as the messages between them.

The rest runs outside a node:

- ``cli/`` has the ``torpor`` commands that need the server's package, and the demo (``make run``).
- ``console/`` has the files of the web console.
- ``client/`` is a distribution of its own, with the package ``torpor`` and the command of that
  name. Any folder may import it.
"""

__version__ = "0.10.0"
