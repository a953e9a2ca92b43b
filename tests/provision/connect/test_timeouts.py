"""The message for a command that times out."""

from provision.connect.contract import CommandTimedOut


def test_a_timeout_names_a_command_but_never_quotes_a_script() -> None:
    assert "`sleep 9` timed out after 2 s" in str(CommandTimedOut("h1", "sleep 9", 2))
    assert "sleep" not in str(CommandTimedOut("h1", "cd /tmp || exit 1; sleep 9", 2))
