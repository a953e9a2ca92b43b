"""The advice for a program that fails to start depends on the kind of host."""

from dataclasses import replace

import pytest

from provision.host.programs import startup_advice
from provision.inventory.inventory_file import load

INVENTORY = """
[cluster]
name = "shop"
counting = false
hosts = 2

[[programs]]
name = "web"
command = "sh start.sh"
ready = "http:8080/"
"""
NGINX_PID_FILE = 'nginx: [emerg] open() "/run/nginx.pid" failed (13: Permission denied)'
NODE_LOW_PORT = "Error: listen EACCES: permission denied 0.0.0.0:80"
JAVA_PORT_TAKEN = "java.net.BindException: Address already in use"


@pytest.fixture
def advice(tmp_path, monkeypatch):
    monkeypatch.setattr(startup_advice, "first_unprivileged_port", lambda: 1024)

    def advice_for(output, port="8080", **settings):
        (tmp_path / "inventory.toml").write_text(INVENTORY.replace("8080", port))
        inventory = load(tmp_path / "inventory.toml")
        on_hosts = replace(inventory, cluster=replace(inventory.cluster, **settings))
        return " ".join(startup_advice.for_output(output, inventory.programs[0], on_hosts))

    return advice_for


def test_a_permission_error_names_the_programs_user(advice):
    assert "fl-shop" in advice(NGINX_PID_FILE, connection="ssh")
    assert "{data}" in advice(NGINX_PID_FILE, connection="ssh")


def test_low_ports_are_only_blamed_where_programs_cannot_have_them(advice):
    assert "below 1024" in advice(NODE_LOW_PORT, connection="loopback", one_user=True)
    assert "below 1024" not in advice(NODE_LOW_PORT, connection="loopback")
    assert "below 1024" not in advice(NODE_LOW_PORT, connection="netns")


def test_a_forbidden_port_is_named_even_if_the_log_does_not_mention_it(advice):
    output = "INFO Server startup in [6007] milliseconds"
    assert "port 80." in advice(output, port="80", connection="loopback", one_user=True)
    assert advice(output, port="80", connection="loopback") == ""
    assert advice(output, connection="loopback", one_user=True) == ""


def test_a_full_path_that_cannot_be_executed_is_not_blamed_on_the_search_path(advice):
    text = advice("/home/me/bin/node: no such program on this host", connection="netns")
    assert "PATH" not in text
    assert "fl-shop" in text


def test_a_port_clash_is_explained_if_the_hosts_share_their_ports(advice):
    assert "{address}" in advice(JAVA_PORT_TAKEN, connection="loopback")
    assert advice(JAVA_PORT_TAKEN, connection="netns") == ""


@pytest.mark.parametrize(
    "output",
    [
        "start.sh: 3: exec: java: not found",
        "start.sh: line 3: java: command not found",
        "/usr/bin/env: 'node': No such file or directory",
    ],
)
def test_a_command_that_a_script_cannot_find_is_blamed_on_the_path(advice, output):
    assert "PATH is /usr/local/sbin:" in advice(output, connection="ssh")
    assert "files = " not in advice(output, connection="ssh")
