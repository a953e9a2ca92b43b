"""The grader and `fab doctor` find a bubblewrap that works, or say why there is none."""

from __future__ import annotations

import os
import shutil

import pytest

from faultline.course.grader import bubblewrap
from provision import doctor, system_programs
from provision.sandbox_requirements import find_bubblewrap
from provision.software import conda_forge
from tests.runner.machine import needs_namespaces
from tests.support.netns import unique_name, write_inventory

pytestmark = [pytest.mark.cluster, pytest.mark.needs("bubblewrap"), needs_namespaces]

AS_ON_UBUNTU_22_04 = "echo bubblewrap 0.6.1"
AS_UNDER_APPARMOR = """
for word; do
    shift
    [ "$word" = --cap-add ] && word=--cap-drop
    set -- "$@" "$word"
done
exec REAL "$@"
"""


@pytest.fixture
def put_bwrap_first(tmp_path, monkeypatch):
    """A function that puts a shell script named bwrap at the start of PATH."""

    def put_bwrap_first(script):
        path = tmp_path / "bwrap"
        path.write_text(f"#!/bin/sh\n{script}".replace("REAL", shutil.which("bwrap")))
        path.chmod(0o755)
        monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)

    return put_bwrap_first


def grading_finding(folder):
    cluster = {"name": unique_name(), "connection": "loopback", "hosts": 1}
    inventory = write_inventory(folder / "inventory.toml", {"cluster": cluster}).inventory
    return next(finding for finding in doctor.examine(inventory) if finding.subject == "grading")


def test_doctor_reports_that_grading_works(tmp_path):
    assert grading_finding(tmp_path) == doctor.Finding("ok", "grading", "with a sandbox")


def test_a_bubblewrap_that_is_too_old_is_replaced(put_bwrap_first, tmp_path, monkeypatch):
    recent = tmp_path / "conda/bwrap"
    recent.parent.mkdir()
    real = shutil.which("bwrap")
    put_bwrap_first(AS_ON_UBUNTU_22_04)
    monkeypatch.setattr(system_programs, "search_path", lambda: [tmp_path, recent.parent])
    monkeypatch.setattr(conda_forge, "install", lambda *_: None)
    assert "bubblewrap 0.7 or later" in bubblewrap.set_up(print).cause

    monkeypatch.setattr(conda_forge, "install", lambda *_: recent.symlink_to(real))
    assert bubblewrap.set_up(print) is None
    assert find_bubblewrap() == str(recent)


def test_the_trial_does_not_depend_on_unrelated_mounts(put_bwrap_first):
    """bwrap cannot mount all of / while a cluster is removing one of its namespaces."""
    put_bwrap_first('case "$*" in *"bind / /"*) exit 1 ;; esac; exec REAL "$@"')

    assert bubblewrap.set_up(print) is None


def test_apparmor_is_named_if_the_sandbox_gets_no_capabilities(put_bwrap_first, tmp_path):
    put_bwrap_first(AS_UNDER_APPARMOR)

    obstacle = bubblewrap.set_up(print)
    finding = grading_finding(tmp_path)

    assert "AppArmor" in obstacle.cause
    assert "apparmor_parser -R /etc/apparmor.d/bwrap-userns-restrict" in obstacle.remedy
    assert (finding.level, finding.text) == ("warning", obstacle.cause)
    assert "--no-sandbox" in finding.fix
