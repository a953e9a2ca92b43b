"""The advice for a program that fails to start depends on the kind of host."""

from dataclasses import replace

import pytest

from provision.host import startup_advice
from provision.inventory.inventory_file import load

INVENTORY = """
[cluster]
name = "shop"
counting = false
hosts = 2

[[programs]]
name = "web"
command = "sh start.sh"
"""
NGINX_PID_FILE = 'nginx: [emerg] open() "/run/nginx.pid" failed (13: Permission denied)'
NODE_LOW_PORT = "Error: listen EACCES: permission denied 0.0.0.0:80"
JAVA_PORT_TAKEN = "java.net.BindException: Address already in use"


@pytest.fixture
def advice(tmp_path):
    (tmp_path / "inventory.toml").write_text(INVENTORY)
    inventory = load(tmp_path / "inventory.toml")

    def advice_for(output, **settings):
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
