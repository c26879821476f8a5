"""Counts the permits that a worker's gates have given out."""

from runtime.gateway.database.gates import Gates


def in_flight(gates: Gates) -> int:
    """Return the number of queries in flight, of all databases."""
    return sum(counts.in_flight for counts in gates._counts.values())
