"""Files in memory work on a Python without ``os.memfd_create``, such as conda-forge's."""

from __future__ import annotations

import errno
import os
import subprocess
import sys
from pathlib import Path

import pytest

import runtime
from runtime.common.machine import memory_files

CONFINED_RELAY = """
import os
vars(os).pop("memfd_create", None)
from runtime.node.rqlited import relay_server, tls
identity = tls.derive(bytes(32), "one", 1).decode()
relay_server.confine(range(1, 2))
relay_server._context(identity)
"""


def test_file_keeps_its_contents_and_is_not_inherited() -> None:
    with open(memory_files.create("test"), "wb", buffering=0) as file:  # noqa: PTH123
        file.write(b"contents")
        assert Path(f"/proc/self/fd/{file.fileno()}").read_bytes() == b"contents"
        assert not os.get_inheritable(file.fileno())


def test_failure_raises_with_its_errno() -> None:
    with pytest.raises(OSError, match=os.strerror(errno.EINVAL)):
        memory_files.create("a name that is too long" * 20)


def test_confined_relay_loads_an_identity_without_the_function_of_python() -> None:
    subprocess.run([sys.executable, "-c", CONFINED_RELAY], check=True)


def test_no_other_module_uses_the_function_of_python() -> None:
    modules = Path(runtime.__file__).parent.rglob("*.py")
    users = [path.name for path in modules if "os.memfd_create" in path.read_text()]
    assert users == ["memory_files.py"]
