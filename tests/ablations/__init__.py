"""Ablations: switches that each disable one safety rule of the engine.

With a rule disabled, the scenario or test that its entry names must fail. Begin with ``table``;
``switches`` has the replacement functions.
"""
