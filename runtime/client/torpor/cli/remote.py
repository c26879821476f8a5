"""Reaches a cluster through its gateways, and sends requests to their management API."""

from __future__ import annotations

import json
import os
import ssl
from typing import Any, Final

from attrs import evolve, field, frozen

from torpor import Client, Forbidden, TorporError, Unauthorized, Unreachable, calls
from torpor.cli.errors import NodeRejected, Unusable
from torpor.cli.operations import OPERATIONS
from torpor.cli.resolver import Remote
from torpor.cli.rpc import all_pages

_DROPPED: Final = "it is dropped; torpor undrop brings it back within history.keep"
_PROBE_S: Final = 3.0
"""Seconds within which a gateway must respond to a probe. Otherwise the next gateway is tried."""


@frozen
class Gateways:
    """Gateways of one cluster, in the order in which they are tried, and the key for them.

    The client goes on to the next gateway only if that cannot apply a change twice
    (:mod:`torpor.policy`).
    """

    urls: tuple[str, ...]
    key: str = field(repr=False)
    tls: ssl.SSLContext | None = None
    """The TLS context for https addresses. With None, the system's certificates are trusted."""

    def client(self, app: str | None = None, **options: Any) -> Client:
        """Return a client of the application ``app`` for these gateways. ``options`` are passed on
        to :class:`~torpor.Client`. Raises :class:`Unusable` if a URL or the key is malformed."""
        try:
            return Client(app, self.urls, self.key, tls=self.tls, **options)
        except ValueError as error:
            raise Unusable(str(error)) from None

    def only(self, url: str) -> Gateways:
        """Return a copy that has only the gateway at ``url``, for a request that must not fail over
        to another gateway."""
        return evolve(self, urls=(url,))

    def request(self, do: str, arguments: dict[str, object]) -> Any:
        """Run the management operation named ``do`` through a gateway, and return the decoded
        response, as :func:`torpor.cli.rpc.request` does through a node's socket. Raises
        :class:`Failed`."""
        operation = OPERATIONS[do]
        # A drop has no endpoint in the management API. It uses the one that applications use.
        drops = do == "drop"
        client = self.client(str(arguments["app"]) if drops else None)

        def send(page_arguments: dict[str, Any]) -> tuple[Any, str]:
            if drops:
                drop = calls.drop(page_arguments["name"], page_arguments["incarnation"] or None)
                client.request(drop, operation.timeout_s + 5)
                return {"detail": _DROPPED}, ""
            call = calls.manage(operation.method, operation.path, page_arguments, json.loads)
            answer = client.request(call, operation.timeout_s + 5)
            if operation.many:
                return answer["items"], answer["next_cursor"] or ""
            return answer, ""

        try:
            return all_pages(send, arguments)
        except Unreachable as error:
            advice = "If that node is down, use torpor login with another node's URL"
            if len(self.urls) > 1:
                advice = f"None of the {len(self.urls)} gateways of the profile is reachable"
            raise Unusable(f"{error.detail}. {advice}") from None
        except (Unauthorized, Forbidden) as error:
            raise Unusable(error.detail + _key_source_hint(self.key)) from None
        except TorporError as error:
            unknown = (
                "; it may have taken effect, so check before you repeat it"
                if error.may_have_committed
                else ""
            )
            raise NodeRejected(error.detail + unknown, error.type) from None
        finally:
            client.disconnect()


def of_cluster(cluster: Remote) -> Gateways:
    """Return the gateways of a remote cluster, beginning with one that responds.

    A frozen machine still accepts connections, and a change that was sent to it cannot be sent to
    another. So the gateway is chosen first, with a request that changes nothing. Raises
    :class:`Unusable` if there is no key.
    """
    urls = cluster.urls
    if not cluster.key:
        raise Unusable(
            f"no key for {urls[0]}: give --key-file, use torpor login URL, or set TORPOR_URL to "
            "this address and TORPOR_KEY to its key"
        )
    gateways = Gateways(urls, cluster.key, _tls_context(cluster.ca))
    if len(urls) > 1:
        for index, url in enumerate(urls):
            if _responds(gateways.only(url)):
                return evolve(gateways, urls=urls[index:] + urls[:index])
    return gateways


def of_node(access: dict[str, str], key: str) -> Gateways:
    """Return the gateway of a node on this machine. ``access`` is that node's response to the
    operation ``gateway``: a URL, a certificate and an operator key. The operator key is used if
    ``key`` is empty."""
    tls = _tls_context(access["certificate"])
    if tls is not None:
        # The certificate is for the gateway's public name, not for its address on this machine. So
        # exactly the one that the node has reported is trusted, under any name.
        tls.check_hostname = False
        tls.verify_flags = ssl.VERIFY_X509_PARTIAL_CHAIN
    return Gateways((access["url"],), key or access["key"], tls)


def _responds(gateway: Gateways) -> bool:
    client = gateway.client(retry_timeout=0)
    try:
        client.request(calls.manage("GET", "whoami", {}, json.loads), _PROBE_S)
    except TorporError as error:
        return isinstance(error, Unauthorized | Forbidden)
    finally:
        client.disconnect()
    return True


def _tls_context(ca: str) -> ssl.SSLContext | None:
    """Return a TLS context that trusts only the certificates in ``ca`` (PEM). If ``ca`` is empty,
    return None, which stands for the system's CAs."""
    try:
        return ssl.create_default_context(cadata=ca) if ca else None
    except ssl.SSLError, TypeError:
        raise Unusable("the CA's file holds no certificate in PEM") from None


def _key_source_hint(key: str) -> str:
    """Return a sentence to append to an authentication error if ``key`` came from ``TORPOR_KEY``,
    and otherwise an empty string. A forgotten environment variable can override the user's
    login."""
    if key != os.environ.get("TORPOR_KEY"):
        return ""
    return ". The key came from TORPOR_KEY: give --profile for a login, or unset it on a node"
