"""Runs the engine on real machines: feeds it inputs and executes its effects.

The folders are sorted by the process in which they run, because that decides what their code may
touch. Each ``__init__.py`` says where to start reading. ``make lint`` checks that the three kinds
of process import none of each other's code, and the layers that ``pyproject.toml`` lists.

The **node** runs on trio, and has the engine, the cluster's secret and the data directory:

- ``node/`` builds all other parts, and steps the engine.
- ``admin/`` runs the management operations, and reports the status and the metrics.
- ``fleet/`` runs one query on many databases.
- ``changes/`` shows the rows that writes have changed, and is the change feed.
- ``migrations/`` applies one change of schema to many databases.
- ``scans/`` reads many databases without waking them, for a rehearsal or a query.
- ``history/`` archives every write, and restores, forks and imports databases.
- ``statistics/`` counts requests by database and by statement.
- ``workers/`` supervises the gateway workers.
- ``rqlited/`` supervises the rqlited processes, one for each awake replica.
- ``services/`` is the interface between the node and its features, and has the audit log.
- ``network/`` connects the nodes, and lets new machines join.

A **gateway worker** runs on asyncio, and serves the clients:

- ``gateway/`` authenticates a request, routes it to the leader, and replicates its writes.

A **sandbox** is confined, and is the only process that opens a tenant's database:

- ``sandbox/`` runs statements and migrations, and reads the files of imports and exports.

**Any process** may use these, and a feature's ``operations.py``:

- ``sql/`` has the requests and outcomes that the processes exchange, and analyses SQL text.
- ``channel/`` has the messages between a node and its gateway workers.
- ``pages/`` reads the files of rqlited, in which a tenant's database is stored as pages.
- ``trust/`` has API keys, tokens and the TLS between gateways.
- ``confinement/`` starts a child process, and limits what it may do.
- ``settings/`` declares and loads the settings.
- ``machine/`` wraps the operating system.
- ``requests/`` says what an operation is, and lists the ways in which a request can fail.

The rest runs **outside a node**:

- ``demo/`` is ``make run``, and ``cli/`` has those commands of ``torpor`` that need the server.
- ``spawned/`` runs nodes in subprocesses, for ``torpor up`` and the tests.
- ``console/`` has the files of the web console.
- ``client/`` is a distribution of its own, with the package ``torpor`` and the command of that
  name. Any folder may import it.

Three small programs lie beside the node's code that starts them: ``rqlited/relay_server.py``,
``history/replay.py`` and ``admin/metrics/__main__.py``.
"""

__version__ = "0.6.0"
