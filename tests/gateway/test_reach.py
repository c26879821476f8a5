"""A machine that is gone is told from a gateway that is busy, by the kernels alone (F50)."""

from __future__ import annotations

import socket

import pytest
import uvloop

from runtime.gateway.routing.hops import reach


@pytest.mark.timeout(30)
def test_F50_a_machine_is_gone_when_not_even_its_kernel_answers() -> None:
    with socket.create_server(("127.0.0.1", 0), backlog=0) as never_accepting:
        uvloop.run(reach(*never_accepting.getsockname()))
        # Its queue is full now, so the kernel is as silent as one without power.
        with pytest.raises(TimeoutError):
            uvloop.run(reach(*never_accepting.getsockname()))
