"""The capacity planner: simulates a load and reports what each machine needs (R64).

``trial`` runs the load, ``needs`` derives memory, disk and settings, ``command`` prints them.
"""
