"""Shows the rows that writes have changed: those of one write, and a feed of all.

Each batch in a database's log carries the :class:`runtime.common.sql.messages.Effect` of its
requests, which :mod:`runtime.sandbox.session.effects` has recorded. So this feature only reads
logs, and wakes nothing. A revert is a write. It gets the log from here, and runs in
:mod:`runtime.gateway.api.revert` and :mod:`runtime.sandbox.session.revert`.

- :mod:`runtime.common.operations.changes` declares the endpoints and their results, and ``feature``
  adds them to a node.
- ``feed`` answers them, on any node. Start here.
- ``log`` reads the batches that took effect, on a member.
- ``activity`` notices that a database may have changed, and resumes the long polls that wait for
  it.

See ``specs/design/history.md#changed-rows``.
"""
