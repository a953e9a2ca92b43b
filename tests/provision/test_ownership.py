"""Deciding whether an inventory may provision a cluster that came from somewhere else."""

import shutil
from dataclasses import replace

import pytest

from provision.clusters import ownership
from provision.clusters.ownership import OtherProject
from provision.connect.rosters import Roster
from provision.host.programs.project_files import ProjectFiles
from provision.inventory.inventory_file import load
from provision.inventory.solution_programs import with_solution

PROGRAM = """
cluster = { name = "kv", counting = false }
programs = [{ name = "ledger", command = "python3 worker.py {all:7000}" }]
"""
SOLUTION = 'cluster = { name = "kv" }\nsolution = { lab = 1 }'


@pytest.fixture
def project(tmp_path):
    def project(name, text=PROGRAM, code="pass"):
        (tmp_path / name).mkdir(exist_ok=True)
        (tmp_path / name / "worker.py").write_text(code)
        (tmp_path / name / "inventory.toml").write_text(text)
        return with_solution(load(tmp_path / name / "inventory.toml"))

    return project


def provisioned_from(inventory, **changes):
    return {
        "h1": Roster(
            inventory.hosts,
            project=replace(ownership.project_of(ProjectFiles(inventory)), **changes),
        )
    }


@pytest.mark.parametrize(
    ("theirs", "ours", "code"),
    [
        (PROGRAM, PROGRAM, "edited"),
        (PROGRAM, PROGRAM.replace("7000", "7001"), "pass"),
        (PROGRAM, 'cluster = { name = "kv" }', "pass"),
        (SOLUTION, SOLUTION, "edited"),
    ],
    ids=["a program's file", "a command", "no programs", "a solution"],
)
def test_a_project_with_different_code_is_refused(project, theirs, ours, code):
    first = project("first", theirs)
    with pytest.raises(OtherProject, match=f"{first.path}.*change the name.*--take-over"):
        ownership.require_ours(project("second", ours, code), provisioned_from(first))


@pytest.mark.parametrize("text", [PROGRAM, SOLUTION], ids=["programs", "solution"])
def test_a_copy_of_the_project_is_accepted_even_with_other_hosts(project, text):
    rosters = provisioned_from(project("first", text))
    ownership.require_ours(project("second", text.replace('"kv"', '"kv", hosts = 2')), rosters)


def test_a_project_can_change_its_own_code(project):
    rosters = provisioned_from(project("first"))
    ownership.require_ours(project("first", code="edited"), rosters)


def test_a_project_that_is_gone_does_not_keep_its_cluster(project):
    first = project("first")
    rosters = provisioned_from(first)
    shutil.rmtree(first.path.parent)
    ownership.require_ours(project("second", code="edited"), rosters)


def test_a_project_on_another_machine_may_still_exist(project):
    rosters = provisioned_from(project("first"), machine="laptop")
    ownership.require_ours(project("first"), rosters)
    with pytest.raises(OtherProject, match="on laptop"):
        ownership.require_ours(project("first", code="edited"), rosters)
