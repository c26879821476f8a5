"""``python -m torpor`` is the command ``torpor``."""

from torpor.cli.main import run

run()
