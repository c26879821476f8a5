"""Ablations: switches that each disable one safety rule of the engine.

With a rule disabled, some scenario must fail, which proves that the scenarios cover it. Begin with
``table``; ``switches`` has the replacement functions. ``beneath`` lists rules that only tests
reach.
"""
