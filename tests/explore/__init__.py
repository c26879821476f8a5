"""A bounded model checker for the real engine: ``python -m tests.explore``.

Random seeds miss rare interleavings, so this tries every order and loss of messages, and crashes,
in a few small *stories*.

- ``stories``, ``builder``: the initial states and their bounds. Read ``stories`` first.
- ``world``, ``steps``, ``group``: the state space, memoized engine steps, and a model of Raft.
- ``invariants``, ``history``: the checks of one step, and those across nodes.
- ``search``, ``counterexample``, ``command``: the search and its output.
"""
