"""``torpor up --unconfined``: runs a node and all its children without seccomp and Landlock.

The choice travels as an option of the Python interpreter. Unlike a setting or an environment
variable, that cannot reach a node of ``torpor start`` by accident.
"""

from __future__ import annotations

import sys
from typing import Final

OPTION: Final = "-Xtorpor_unconfined"
CHOSEN: Final = sys.orig_argv[1:2] == [OPTION]
"""Whether this process was started with :data:`OPTION`, which must be its first argument."""
PYTHON: Final = (sys.executable, OPTION) if CHOSEN else (sys.executable,)
"""The command that starts Python for a child that confines itself, or whose children do."""
