"""What clients send is read in sandboxes: processes that may die without harm to others.

SQL is run, and files are checked, by native code. One text can make such code run for hours, take
all memory, or crash. In a gateway worker it would do so to all its clients. Start with
``processes.py`` and ``limits.py``; :mod:`runtime.gateway.session` has the sandbox for SQL.
"""
