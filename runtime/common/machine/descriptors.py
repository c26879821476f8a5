"""Closes the file descriptors that a new process has inherited."""

from __future__ import annotations

import os
from collections.abc import Container
from contextlib import suppress


def close_all(*, kept: Container[int]) -> None:
    """Close all descriptors of this process, except those in ``kept``. The process must have only
    one thread. Raises OSError if the descriptors cannot be listed.

    ``os.closerange`` is no substitute. In a Python that was built without ``close_range``, such as
    conda-forge's, it makes a system call for each possible descriptor. With the limit of a service
    or a container, that takes longer than a query."""
    for descriptor in map(int, os.listdir("/proc/self/fd")):  # noqa: PTH208
        if descriptor not in kept:
            # The listing includes its own descriptor, which is closed by now. Linux releases any
            # other descriptor even if it reports an error.
            with suppress(OSError):
                os.close(descriptor)
