"""Runs each statement once, in a real SQLite connection inside a sandbox.

A connection reads the files of the local replica and commits into its own memory. The changed rows
go to the worker, which replicates them through rqlited (decision 0048). Read in this order:

- :mod:`snapshot`: the database file as one connection sees it.
- :mod:`connection`: one statement, with its pragmas and what it may not do.
- :mod:`recorder`: the change set of the statements that have run.
- :mod:`runner`: requests and the steps of a session, and the write lock.
- :mod:`process`: the sandbox.
"""
