"""Stops ``pip install .`` before it installs anything.

The server needs rqlited, a changed libp2p, and the client from ``runtime/client``. Only ``make
dist`` and ``make dev`` provide those. pip would look for ``torpor-client`` in the public index
instead, where somebody else could own that name.
"""

import os
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

ADVICE = """
Torpor's server cannot be installed from this folder. To install it, run:

    make dist && pip install -c dist/constraints.txt dist/*.whl

To try it in this folder, run `make run`. For only the client and the command, run:

    pip install ./runtime/client
"""


class Hook(BuildHookInterface):
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:  # noqa: ARG002
        # `make dev` makes an editable installation with uv, which takes the client from this
        # folder.
        by_pip = "PIP_BUILD_TRACKER" in os.environ
        if not os.environ.get("TORPOR_MAKE_DIST") and (by_pip or version != "editable"):
            raise SystemExit(ADVICE)
