"""A cable with latency and loss, without netem: ``python delay_line.py DESCRIPTOR SECONDS``.

It runs in a machine's network namespace, creates the machine's ``eth0`` as a tap device, and copies
frames between that and the switch's tap device, whose descriptor it inherits. Frames that leave the
machine wait for ``SECONDS``. It prints ``ready``, and ends when its standard input does. Each double
on that input sets the share of the frames that are lost, in both directions.
"""

from __future__ import annotations

import fcntl
import os
import random
import select
import struct
import sys
import time
from collections import deque
from contextlib import suppress
from typing import Final

_TUNSETIFF: Final = 0x400454CA
_IFF_TAP, _IFF_NO_PI = 0x0002, 0x1000
_MAX_FRAME: Final = 1 << 16


def open_tap(name: str) -> int:
    """Create a tap device, which exists until the returned descriptor is closed."""
    descriptor = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(
        descriptor, _TUNSETIFF, struct.pack("16sH22x", name.encode(), _IFF_TAP | _IFF_NO_PI)
    )
    return descriptor


def _deliver(tap: int, frame: bytes) -> None:
    with suppress(OSError):  # The device is down, so the frame is lost.
        os.write(tap, frame)


def main(switch: int, delay: float) -> None:
    machine = open_tap("eth0")
    os.write(1, b"ready")
    in_flight = deque[tuple[float, bytes]]()
    loss = 0.0
    while True:
        timeout = max(0.0, in_flight[0][0] - time.monotonic()) if in_flight else None
        readable, _, _ = select.select([0, machine, switch], [], [], timeout)
        if 0 in readable:
            if not (setting := os.read(0, 8)):
                return
            (loss,) = struct.unpack("d", setting)
        if machine in readable:
            frame = os.read(machine, _MAX_FRAME)
            if random.random() >= loss:
                in_flight.append((time.monotonic() + delay, frame))
        if switch in readable:
            frame = os.read(switch, _MAX_FRAME)
            if random.random() >= loss:
                _deliver(machine, frame)
        while in_flight and in_flight[0][0] <= time.monotonic():
            _deliver(switch, in_flight.popleft()[1])


if __name__ == "__main__":
    main(int(sys.argv[1]), float(sys.argv[2]))
