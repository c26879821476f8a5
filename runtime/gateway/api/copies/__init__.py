"""Local copies of a database in its clients: Turso Sync, and libSQL's embedded replicas.

A client names the contents that it has by their ``head``. It gets the pages that were touched since
(:mod:`runtime.common.pages.trail`), or all pages. No node remembers anything about a copy.

- ``pull`` collects those pages, by reads that :mod:`runtime.sandbox.session.copies` runs. Start
  here.
- ``turso`` sends them to Turso Sync.
- ``embedded`` sends them to libSQL's embedded replicas, and ``proxy`` runs the writes of those.
- ``wire`` decodes the requests of both.

See ``specs/design/local-copies.md``.
"""
