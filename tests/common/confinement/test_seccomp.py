"""A process under an allow-list makes the listed system calls, and no others."""

import subprocess
import sys

import pytest

from runtime.common.confinement import seccomp

PROGRAM = """
import socket
from runtime.common.confinement import seccomp

seccomp.restrict({*seccomp.COMPUTE, seccomp.Only("socket", 0, socket.AF_INET)})
for family in (socket.AF_INET, socket.AF_UNIX):
    try:
        socket.socket(family).close()
        print(family.name, "allowed")
    except PermissionError:
        print(family.name, "denied")
try:
    open("/dev/null")
except PermissionError:
    print("open denied")
"""


def test_system_call_is_allowed_only_with_the_listed_argument() -> None:
    printed = subprocess.check_output([sys.executable, "-c", PROGRAM], text=True)
    assert printed.splitlines() == ["AF_INET allowed", "AF_UNIX denied", "open denied"]


def test_misspelled_system_call_is_an_error() -> None:
    with pytest.raises(ValueError, match="unknown syscall: opnat"):
        seccomp.compiled(frozenset({"opnat"}))
