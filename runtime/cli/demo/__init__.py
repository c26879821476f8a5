"""The demo behind ``make run``. It starts three nodes, takes one database through its lifecycle,
and times each step.

``__main__`` starts the nodes, and ``walk`` has the steps."""
