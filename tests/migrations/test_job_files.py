"""Converting a host's files can be interrupted at any point, and never hides damage."""

import os
import shutil
from pathlib import Path

import pytest

from faultline_migrations.job_files import upgrade_jobs
from tests.migrations.releases import RELEASES, unpack_hosts
from wc.jobs.job_folder import JobFolder
from wc.transfer.saved_result import saved_jobs


class Killed(BaseException):
    pass


def jobs_of(release, tmp_path):
    unpack_hosts(release, tmp_path)
    return tmp_path / f"r{release}/h1/jobs"


def snapshot(jobs):
    """Return the content of every file, and the mtime of those that are not databases."""
    return {
        path.relative_to(jobs): (
            path.read_bytes(),
            path.suffix == ".sqlite" or path.stat().st_mtime_ns,
        )
        for path in jobs.rglob("*")
        if path.is_file() and path.suffix != ".part"
    }


@pytest.mark.parametrize("release", RELEASES)
def test_converting_again_changes_nothing(release, tmp_path):
    jobs = jobs_of(release, tmp_path)
    upgrade_jobs(jobs)
    converted = snapshot(jobs)
    upgrade_jobs(jobs)
    assert snapshot(jobs) == converted


def test_every_file_is_old_or_new_wherever_the_conversion_is_killed(tmp_path, monkeypatch):
    jobs = jobs_of("f1c8f4a1", tmp_path)
    for job in ("letters", "tweets", "compressed", "utf16", "repaired", "sorted", "sorted-map"):
        shutil.rmtree(jobs / job)  # these would only repeat the other jobs' steps
    old = snapshot(jobs)
    reference = shutil.copytree(
        jobs, tmp_path / "reference", ignore=shutil.ignore_patterns(".door*")
    )
    upgrade_jobs(reference)
    new = snapshot(reference)

    # Each run is killed just before it would replace its second file.
    replace = os.replace
    kills = 0
    while True:
        replacements = iter([replace])
        monkeypatch.setattr(
            os, "replace", lambda *paths, rest=replacements: next(rest, kill)(*paths)
        )
        try:
            upgrade_jobs(jobs)
            break
        except Killed:
            kills += 1
            assert all(state in (old[path], new[path]) for path, state in snapshot(jobs).items())
    assert kills > 20
    assert snapshot(jobs) == new


def kill(*_):
    raise Killed


def test_damage_is_left_for_the_usual_repair(tmp_path):
    jobs = jobs_of("bb3db98d", tmp_path)
    damaged = {}
    for path in (jobs / "finished/spec.json", jobs / ".results/letters.sqlite"):
        damaged[path] = path.read_bytes().replace(b'"batch": ', b'"batch":1')
        path.write_bytes(damaged[path])

    upgrade_jobs(jobs)
    assert {path: Path(path).read_bytes() for path in damaged} == damaged
    assert JobFolder(jobs / "finished").spec().batch == 256  # from the spare copy
    assert "finished" in saved_jobs(jobs)
    assert "letters" not in saved_jobs(jobs)
