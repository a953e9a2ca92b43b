"""The hosts are added to `no_proxy`, and the user's other settings are kept."""

import os
from urllib.request import proxy_bypass_environment

import pytest

from provision.connect import proxies
from provision.inventory.inventory_file import load
from tests.support.netns import CHECKOUT

INVENTORY = load(CHECKOUT / "inventory.toml")


@pytest.fixture(autouse=True)
def no_settings(monkeypatch):
    for name in (*proxies.VARIABLES, *proxies.EXEMPTION_VARIABLES):
        monkeypatch.delenv(name, raising=False)


def test_nothing_changes_without_a_proxy():
    assert proxies.exemptions(INVENTORY) == {}


@pytest.mark.parametrize("variable", ["http_proxy", "HTTPS_PROXY", "ALL_PROXY"])
def test_only_the_hosts_and_the_users_exemptions_bypass_the_proxy(variable, monkeypatch):
    monkeypatch.setenv(variable, "http://127.0.0.1:9")
    monkeypatch.setenv("no_proxy", "one.example, two.example")
    monkeypatch.setenv("NO_PROXY", "three.example")

    variables = proxies.exemptions(INVENTORY)
    assert variables["NO_PROXY"] == variables["no_proxy"]
    settings = {"no": variables["no_proxy"]}
    for server in ("h3:80", "198.18.0.2", "localhost", "two.example", "three.example"):
        assert proxy_bypass_environment(server, settings)
    assert not proxy_bypass_environment("four.example", settings)

    for name, value in variables.items():
        monkeypatch.setitem(os.environ, name, value)
    assert proxies.exemptions(INVENTORY) == variables


def test_a_wildcard_is_kept(monkeypatch):
    monkeypatch.setenv("http_proxy", "http://127.0.0.1:9")
    monkeypatch.setenv("no_proxy", "*")
    assert proxies.exemptions(INVENTORY)["no_proxy"] == "*"
