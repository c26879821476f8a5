"""The deterministic simulator: runs the real engine in a modelled world, from one seed.

Time, randomness, disks, processes and the network are all simulated, so any failure can be replayed
exactly. Start with ``scenario/play.py``.

- ``world/``, ``rqlite/``: models of machines, gateways, clients, the network and rqlited.
- ``checks/``: the invariants that every run is checked against.
- ``scenario/``: the YAML format of a run, and its execution. ``generators/`` makes one from a seed.
- ``search/``: fuzzing, shrinking, crash sweeps.
- ``replay``, ``timeline/``: replay and display a real node's flight recording.
- ``plan/``: the capacity planner. ``bench``: the simulator's own speed.
- ``schedule``, ``streams``, ``cpu``, ``timings``, ``violation``: event loop, random numbers, CPU
  model, latencies, and the exception that checks raise.

Two tools that build on the simulator are test code, and are not installed with it:
``tests/explore/`` is a bounded model checker, and ``tests/ablations/`` disables one guard of the
engine at a time, to prove that some check notices.
"""
