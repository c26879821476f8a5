"""The tests of one module share a gateway, as the gateway's own tests do."""

from tests.client.shop import shop
from tests.gateway.conftest import empty, shared_gateway

__all__ = ["empty", "shared_gateway", "shop"]
