"""What a node counts and shows for people: names of machines, the use of each database, metrics.

Nothing here decides anything, and the engine knows nothing of it. Read ``monitor`` first.
"""
