"""Changing the number of workers restarts as few programs as possible."""

import platform
import sys
from copy import replace
from pathlib import Path

import pytest

from provision.host.facts import Facts, stored_config
from provision.host.layout import program_names
from provision.host.operations import Command, WriteFile
from provision.host.site import Site
from provision.host.supervisord import supervision
from provision.inventory.inventory_file import load
from tests.provision.host.test_site import INVENTORY, PASSWORDS


class PlannedHost:
    """A host whose facts follow the actions that are planned for it."""

    def __init__(self, folder: Path) -> None:
        self.inventory_file = folder / "inventory.toml"
        self.facts = Facts(python=sys.version_info[:3], machine=platform.machine())

    def provision(self, per_host: int, settings: str = "") -> set[str]:
        """Return the programs that restart because of wc.json or programs.conf."""
        workers = f"[workers]\nper_host = {per_host}\n{settings}"
        self.inventory_file.write_text(INVENTORY.format(connection="netns") + workers)
        inventory = load(self.inventory_file)
        site = Site(inventory, inventory.hosts[0], PASSWORDS)
        writes = (
            action for action in site.install_files(self.facts) if isinstance(action, WriteFile)
        )
        files = {Path(write.path).name: write for write in writes}
        pending = frozenset((*files["wc.json"].notify, *files["programs.conf"].notify))
        actions = list(site.start_programs(replace(self.facts, pending=pending)))
        self.facts = replace(
            self.facts,
            config=stored_config(files["wc.json"].content.decode()),
            programs_conf=files["programs.conf"].content.decode(),
            programs=dict.fromkeys(program_names(inventory, site.host), "RUNNING"),
        )
        commands = [action for action in actions if isinstance(action, Command)]
        return {name for command in commands for name in command.restarts}

    @property
    def groups(self) -> list[str]:
        sections = supervision.sections(self.facts.programs_conf)
        return [name for name in sections if name.startswith("workers")]


@pytest.fixture
def host(tmp_path: Path) -> PlannedHost:
    host = PlannedHost(tmp_path)
    host.provision(2)
    return host


def test_workers_that_are_added_later_get_a_new_group(host: PlannedHost) -> None:
    assert host.provision(5) == set()
    assert host.provision(6) == set()
    assert host.groups == ["workers", "workers.2", "workers.5"]
    assert host.provision(2) == set()
    assert host.groups == ["workers"]


@pytest.mark.parametrize("per_host", [1, 4])
def test_removing_part_of_a_group_restarts_only_workers(host: PlannedHost, per_host: int) -> None:
    host.provision(5)
    assert host.provision(per_host) == {"workers"}


def test_the_driver_restarts_if_its_limits_for_scaling_change(host: PlannedHost) -> None:
    host.provision(2, "max_per_host = 4")
    assert host.provision(3, "max_per_host = 4") == {"driver"}


def test_another_changed_setting_restarts_the_programs_that_read_it(host: PlannedHost) -> None:
    assert host.provision(3, "lease_seconds = 9") >= {"driver", "workers"}


def test_a_manual_edit_cannot_put_a_worker_in_two_groups(host: PlannedHost) -> None:
    edited = host.facts.programs_conf.replace("numprocs = 2", "numprocs = 1")
    host.facts = replace(host.facts, programs_conf=edited)
    host.provision(2)
    assert host.groups == ["workers"]
