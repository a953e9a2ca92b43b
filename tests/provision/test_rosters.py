"""Finding orphaned hosts in the roster."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

from provision import rosters
from provision.host import facts
from provision.inventory.inventory_file import load

INVENTORY = """
cluster = { name = "field", connection = "ssh", known_hosts = "known_hosts" }
hosts = [
    { name = "h1", address = "198.18.0.1", user = "admin", port = 2222 },
    { name = "h2", address = "198.18.0.2" },
]
"""


def test_an_orphan_does_not_inherit_the_ssh_user_or_port_of_another_host(tmp_path: Path) -> None:
    (tmp_path / "known_hosts").touch()
    (tmp_path / "inventory.toml").write_text(INVENTORY)
    before = load(tmp_path / "inventory.toml")
    roster = facts.roster(rosters.roster_file(before.hosts).decode())
    after = replace(before, hosts=before.hosts[:1])
    assert rosters.orphans(after, roster) == [before.hosts[1]]

    # An invalid entry is ignored.
    roster["h2"]["user"] = "not a login name"
    assert rosters.orphans(after, roster) == []
