"""The actions that provisioning plans for a host whose data is in another format."""

import platform
import sys

import pytest

from faultline_migrations import FORMAT
from provision.host.facts import Facts
from provision.host.operations import Command, PreconditionError, WriteFile
from provision.host.site import Site
from provision.inventory.inventory_file import load
from tests.provision.host.test_site import INVENTORY, PASSWORDS

STOP = ["heal active faults", "save Redis's data", "stop the processes in HOST"]
CONVERT = ["migrate the log of faults", "migrate the jobs' files", "migrate Redis's data"]


def plan(tmp_path, number, durability="checkpoint", append_only="no", python_of_jobs=()):
    """Return the changes for a host in the given format. A file is named by its path."""
    text = INVENTORY.format(connection="netns") + f'[redis]\ndurability = "{durability}"\n'
    (tmp_path / "inventory.toml").write_text(text)
    inventory = load(tmp_path / "inventory.toml")
    site = Site(inventory, inventory.hosts[0], PASSWORDS)
    facts = Facts(
        python=sys.version_info[:3],
        machine=platform.machine(),
        server_banner="Redis server v=7.0.15",
        format=number,
        append_only=append_only,
        python_of_jobs=python_of_jobs,
    )

    changes = []
    for stage in site.stages:
        for action in stage.actions(facts):
            if isinstance(action, WriteFile):
                changes.append(action.path)
            elif isinstance(action, Command):
                changes.append(action.reason)
    return [change.replace(site.context.folder, "HOST") for change in changes]


def test_a_host_is_stopped_first_and_its_format_is_recorded_after_the_conversion(tmp_path):
    changes = plan(tmp_path, FORMAT - 1)
    assert changes[: len(STOP)] == STOP

    conversion = changes[changes.index(CONVERT[0]) : changes.index("start supervisord")]
    assert conversion == [*CONVERT, "HOST/format"]
    assert changes.count("HOST/format") == 1


@pytest.mark.parametrize("number", [0, FORMAT], ids=["fresh", "current"])
def test_any_other_host_is_neither_stopped_nor_converted(tmp_path, number):
    assert not set(plan(tmp_path, number)) & {*STOP, *CONVERT}


def test_a_fresh_host_records_its_format_before_it_has_any_data(tmp_path):
    """Otherwise, the run after an interrupted one would try to migrate the host."""
    changes = plan(tmp_path, 0)
    assert changes[changes.index("create HOST") + 1] == "HOST/format"


@pytest.mark.parametrize(("durability", "append_only"), [("aof", "no"), ("checkpoint", "yes")])
def test_a_change_of_durability_is_refused_during_a_migration(tmp_path, durability, append_only):
    assert plan(tmp_path, FORMAT, durability, append_only)
    with pytest.raises(PreconditionError, match=r"durability cannot change.*previous settings"):
        plan(tmp_path, FORMAT - 1, durability, append_only)


def test_a_change_of_python_is_refused_if_a_map_reduce_job_has_packages(tmp_path):
    assert plan(tmp_path, FORMAT - 1, python_of_jobs=sys.version_info[:3])
    with pytest.raises(PreconditionError, match=r"packages for Python 3\.11.*\[cluster\] python"):
        plan(tmp_path, FORMAT - 1, python_of_jobs=(3, 11, 2))
