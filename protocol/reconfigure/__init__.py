"""Ends one generation of a database and begins the next: for a restore, a recovery, an eviction,
or the repair of a database that hibernates.

- ``coordinator`` is the protocol: prepare, fence, choose, accept, publish. Begin there.
- ``successor`` chooses the next generation from what the fenced members report.
- ``member`` responds to the coordinator.
- ``fence`` stops a replica whose generation has ended, and resumes it in the next one.
- ``orders`` takes an operator's restore or recovery to a coordinator, and answers it.
- ``sleepers`` changes the members of a hibernating database, and stores their new addresses.
"""
