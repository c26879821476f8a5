"""Runs the engine on real machines: feeds it inputs and executes its effects, with trio.

Each feature has one folder, whose ``__init__.py`` says where to start reading. The folders are
listed from the top down. Each imports only those below it, which ``make lint`` checks. The one
exception is a feature's ``operations.py``, which any folder may import.

- ``demo/`` is ``make run``, and ``cli/`` is the command ``torpor``.
- ``node/`` is the node process. It builds all other parts, and steps the engine.
- ``admin/`` runs the management operations, and reports the status and the metrics.
- ``fleet/`` runs one query on many databases.
- ``changes/`` shows the rows that writes have changed, and is the change feed.
- ``migrations/`` applies one change of schema to many databases.
- ``history/`` archives every write, and restores, forks and imports databases.
- ``gateway/`` is the HTTP server. It authenticates a request, and routes it to the leader.
- ``sql/`` runs statements in sandboxes, and replicates the pages that they change.
- ``rqlited/`` supervises the rqlited processes, one for each awake replica.
- ``statistics/`` counts requests by database and by statement.
- ``network/`` connects the nodes, and lets new machines join.
- ``channel/`` has the messages between a node and its gateway workers.
- ``pages/`` stores a tenant's database in the file that rqlited replicates.
- ``settings/`` declares and loads the settings, and ``machine/`` wraps the operating system.

The files beside this one are shared by several features:

- ``operations`` says how a feature declares an operation, and ``registry`` collects them all.
- ``service`` is what a feature gives to the node, and ``local_node`` is what it gets.
- ``problems`` lists the ways in which a request can fail, and ``calls`` describes a request while
  it is served.
- ``audit`` is the audit log, ``logs`` configures logging, and ``node_names`` gives peer ids names.
- ``credentials`` has the keys of the cluster's CA and of tokens, and ``pins`` recognises a CA.
- ``spawned`` and ``spawned_cluster`` run nodes in subprocesses, for ``torpor up`` and the tests.
- ``compression``, ``durations``, ``histogram``, ``loading`` and ``rates`` are small utilities.

``console/`` has the files of the web console. ``client/`` is a distribution of its own, with the
package ``torpor``.
"""

__version__ = "0.4.0"
