"""The entry points of child processes that combine several features.

As :mod:`runtime.node` does for the node, they give a lower folder the parts that it may not import.
``sql_sandbox`` is the process that runs clients' statements and migrations.
"""
