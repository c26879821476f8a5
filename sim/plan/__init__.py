"""The capacity planner: it plays a load on simulated machines, and says what they need (R64).

``trial`` plays it, ``needs`` turns what it saw into bytes and settings. Read ``trial`` first.
"""
