"""Choosing the cluster's Redis passwords from those that the hosts already have."""

import pytest

from faultline_migrations import FORMAT
from provision.agent.facts import PathFact
from provision.host.facts import Facts
from provision.host.layout import secret_path
from provision.host.operations import PreconditionError
from provision.host.redis_users import USERS
from provision.host.secrets.secret_files import Survey, choose_passwords
from provision.inventory.inventory_file import load

#: The format of a host's data, and the hash of each of its passwords.
FRESH = (0, "")
CURRENT = (FORMAT, "current")
UNMIGRATED = (FORMAT - 1, "unmigrated")


@pytest.fixture
def choose(tmp_path):
    (tmp_path / "inventory.toml").write_text('[cluster]\nname = "lab"\nhosts = 3\n')
    inventory = load(tmp_path / "inventory.toml")

    def choose(*reachable):
        """Return the hash of each user's password, given the hosts that can be reached."""
        facts = {}
        for host, (number, digest) in zip(inventory.hosts, reachable, strict=False):
            file = PathFact("file", "600", "root", "root", sha256=digest)
            paths = {secret_path(inventory.folder(host), user): file for user in USERS}
            facts[host] = Facts(format=number, paths=paths if digest else {})
        passwords = choose_passwords(Survey(inventory, facts, lambda *_: b""))
        return {user: key.sha256 for user, key in passwords.items()}

    return choose


def test_an_unreachable_host_is_only_needed_if_no_other_host_has_the_passwords(choose):
    assert choose(FRESH, CURRENT) == dict.fromkeys(USERS, "current")
    with pytest.raises(PreconditionError, match=f"h3.*passwords for {', '.join(USERS)}\\."):
        choose(FRESH, FRESH)


@pytest.mark.parametrize("reachable", [3, 2])
def test_a_migration_replaces_only_the_passwords_between_hosts(choose, reachable):
    passwords = choose(*[UNMIGRATED] * reachable)
    kept = {user for user in USERS if passwords[user] == "unmigrated"}
    assert kept == {"admin", "reader"}


def test_hosts_that_need_a_migration_have_no_vote_on_the_passwords_between_hosts(choose):
    assert choose(UNMIGRATED, UNMIGRATED, CURRENT) == {
        "admin": "unmigrated",
        "reader": "unmigrated",
        "driver": "current",
        "worker": "current",
        "peer": "current",
    }
