"""A program gets signed sockets in place of its own, or else cannot listen."""

from __future__ import annotations

import socket
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

from runtime.common.confinement import private_ports
from tests.ports import free_port

LISTEN = "import socket; socket.create_server(('127.0.0.1', 0))"


def run_protected(port: int, program: str) -> str:
    """Run a Python program, wait until the thread that serves it has ended, and return its
    stderr."""
    command = [sys.executable, "-ISc", program]
    before = set(threading.enumerate())
    with ThreadPoolExecutor(1) as throwaway:
        throwaway.submit(private_ports.protect, [port], "key").result()
        done = throwaway.submit(subprocess.run, command, capture_output=True, text=True).result()
    for thread in set(threading.enumerate()) - before:
        thread.join(30)
        assert not thread.is_alive()
    return done.stderr


def test_program_that_never_listens_leaves_no_thread() -> None:
    assert run_protected(free_port(), "pass") == ""


def test_program_learns_that_its_port_was_taken() -> None:
    with socket.create_server(("127.0.0.1", 0)) as other:
        assert "Address already in use" in run_protected(other.getsockname()[1], LISTEN)


def test_program_cannot_listen_on_a_further_port() -> None:
    assert "Function not implemented" in run_protected(free_port(), f"{LISTEN}\n{LISTEN}")
