"""The clients of the management API, blocking and asynchronous (R70)."""

from torpor.awaiting_admin import AsyncAdmin
from torpor.blocking_admin import Admin

__all__ = ["Admin", "AsyncAdmin"]
