"""Keep requests to the hosts away from a proxy, which cannot reach them.

If `http_proxy` is set, most HTTP clients send every request to the proxy, and its errors then look
like faults in the system under test.
"""

from __future__ import annotations

import os

from provision.inventory.schema import Inventory

#: The variables that name a proxy. Programs differ in whether they read lowercase or uppercase.
VARIABLES = ("http_proxy", "https_proxy", "all_proxy", "HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY")
EXEMPTION_VARIABLES = ("no_proxy", "NO_PROXY")
THIS_HOST = ("localhost", "127.0.0.1", "::1")


def exemptions(inventory: Inventory) -> dict[str, str]:
    """Return the environment variables that add a cluster's hosts to the user's `no_proxy`.

    The result is empty if no proxy is set.
    """
    if not any(os.environ.get(name) for name in VARIABLES):
        return {}

    destinations = _exempt_destinations()
    if "*" in destinations:  # a wildcard only works on its own
        return dict.fromkeys(EXEMPTION_VARIABLES, "*")

    destinations += THIS_HOST
    for host in inventory.hosts:
        destinations += [host.name, host.address]
    return dict.fromkeys(EXEMPTION_VARIABLES, ",".join(dict.fromkeys(destinations)))


def _exempt_destinations() -> list[str]:
    """Return the destinations that the user has already exempted."""
    destinations = []
    for name in EXEMPTION_VARIABLES:
        destinations += os.environ.get(name, "").replace(",", " ").split()
    return destinations
