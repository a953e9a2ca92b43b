"""The environment of commands on hosts, and the message for a command that times out."""

from provision.connect.contract import CommandTimedOut
from provision.connect.local_connectors import LoopbackConnector
from provision.inventory.schema import Host


def host_variables():
    lines = LoopbackConnector(Host("h1", "127.0.0.1")).run("env").stdout.splitlines()
    variables = dict(line.split("=", 1) for line in lines)
    set_by_the_shell = {"PWD", "OLDPWD", "SHLVL", "_"}
    return {name: value for name, value in variables.items() if name not in set_by_the_shell}


def test_hosts_inherit_the_timeout_scale_and_no_other_variable(monkeypatch):
    monkeypatch.delenv("FAULTLINE_TIMEOUT_SCALE", raising=False)
    fixed = host_variables()
    assert fixed.keys() == {"HOME", "LANG", "PATH"}

    monkeypatch.setenv("FAULTLINE_TIMEOUT_SCALE", "7")
    monkeypatch.setenv("FAULTLINE_DEBUG", "1")
    monkeypatch.setenv("LANG", "xx_XX")
    monkeypatch.setenv("PATH", "/elsewhere", prepend=":")
    assert host_variables() == fixed | {"FAULTLINE_TIMEOUT_SCALE": "7"}


def test_a_timeout_message_quotes_a_simple_command_but_not_a_script() -> None:
    assert "`sleep 9` timed out after 2 s" in str(CommandTimedOut("h1", "sleep 9", 2))
    assert "sleep" not in str(CommandTimedOut("h1", "cd /tmp || exit 1; sleep 9", 2))
