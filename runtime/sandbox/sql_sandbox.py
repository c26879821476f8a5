"""The fork server of the sandboxes that run SQL. :mod:`runtime.gateway.pool.sandboxes` starts it,
with its limits as JSON in the only argument."""

from __future__ import annotations

import sys

import msgspec

from runtime.common.confinement.sql_limits import Limits
from runtime.sandbox.migrations.connection import MigratingConnection
from runtime.sandbox.migrations.pending import attempt
from runtime.sandbox.session import process

if __name__ == "__main__":
    limits = msgspec.json.decode(sys.argv[1], type=Limits)
    sys.exit(process.main(limits, MigratingConnection, attempt))
