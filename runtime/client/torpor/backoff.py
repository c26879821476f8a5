"""Exponential backoff, for the client and the server. It only computes the pauses and does not
sleep, so it works with any event loop or none."""

from attrs import define


@define
class Backoff:
    """Pauses that begin at ``first`` seconds, and double with each failure up to ``longest``."""

    first: float
    longest: float
    failures: int = 0

    def next(self) -> float:
        """Count a failure, and return the pause after it."""
        doublings = min(self.failures, 64)  # A float would overflow after 1,024 failures.
        self.failures += 1
        return min(self.first * 2**doublings, self.longest)

    def reset(self) -> None:
        self.failures = 0
