"""``make mutants``: puts small mistakes into the code, and prints those that no test notices.

A *mutant* is one such mistake. It is *caught* if a test fails or hangs with it, and otherwise it
*survives*. No file is changed: modules are compiled with a switch for each chosen mutant.

- ``mutations``: the kinds of mistakes, and their switches.
- ``trials``: finds the tests in which a mutant makes a difference, and runs them with it.

mutmut cannot skip a call, swap ``min`` and ``max`` or widen an ``except``, and it runs all tests
that call a function, which takes minutes for a rule of the engine.
"""
