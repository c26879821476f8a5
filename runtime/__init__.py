"""Runs the engine on real machines: feeds it inputs and executes its effects, with trio.

Each feature has one folder, whose ``__init__.py`` says where to start reading. The folders are
listed from the top down. Each imports only those below it, which ``make lint`` checks. The one
exception is a feature's ``operations.py``, which any folder may import.

- ``demo/`` is ``make run``, and ``cli/`` has those commands of ``torpor`` that need the server.
- ``spawned/`` runs nodes in subprocesses, for ``torpor up`` and the tests.
- ``node/`` is the node process. It builds all other parts, and steps the engine.
- ``programs/`` has the entry point of the SQL sandbox, which combines two features.
- ``admin/`` runs the management operations, and reports the status and the metrics.
- ``fleet/`` runs one query on many databases.
- ``changes/`` shows the rows that writes have changed, and is the change feed.
- ``migrations/`` applies one change of schema to many databases.
- ``scans/`` reads many databases without waking them, for a rehearsal or a query.
- ``history/`` archives every write, and restores, forks and imports databases.
- ``gateway/`` is the HTTP server. It authenticates a request, and routes it to the leader.
- ``sql/`` runs statements in sandboxes, and replicates the pages that they change.
- ``rqlited/`` supervises the rqlited processes, one for each awake replica.
- ``statistics/`` counts requests by database and by statement.
- ``services/`` is the interface between the node and its features, and has the audit log.
- ``network/`` connects the nodes, and lets new machines join.
- ``channel/`` has the messages between a node and its gateway workers.
- ``observability/`` configures logging, and counts latencies.
- ``pages/`` stores a tenant's database in the file that rqlited replicates.
- ``settings/`` declares and loads the settings.
- ``machine/`` wraps the operating system.
- ``requests/`` says what an operation is, and lists the ways in which a request can fail.
- ``trust/`` has the keys and hashes by which clients recognise their cluster.
- ``encoding/`` gives peer ids names, and decompresses data.

``console/`` has the files of the web console. ``client/`` is a distribution of its own, with the
package ``torpor`` and the command of that name. Any folder may import it.
"""

__version__ = "0.4.1"
