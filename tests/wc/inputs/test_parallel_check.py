"""Checking files on all cores gives the same files, findings and errors as checking them on one."""

import gzip
import os
import subprocess
import sys

import pytest

from wc.inputs import csv_check, expand, parallel_check
from wc.jobs.input_findings import Findings
from wc.jobs.job_options import Reading

FIELD = Reading("whitespace", column="body", by_field=True)


@pytest.fixture
def helpers(monkeypatch):
    """Use two helpers after the first two files, and collect their processes."""
    started, popen = [], subprocess.Popen

    def start(*arguments, **options):
        started.append(popen(*arguments, **options))
        return started[-1]

    monkeypatch.setattr(subprocess, "Popen", start)
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: {0, 1})
    monkeypatch.setattr(expand, "PROGRESS_FILES", 2)
    monkeypatch.setattr(parallel_check, "HELPER_SECONDS", 1e-12)
    monkeypatch.setattr(parallel_check, "SAMPLE_SECONDS", 0)
    return started


def write(folder, contents=(b"word",) * 20):
    for number, content in enumerate(contents):
        (folder / f"{number:03}").write_bytes(content)
    return f"{folder}/*"


@pytest.mark.parametrize(
    ("reading", "contents"),
    [
        (Reading(), [b"word"] * csv_check.SEARCHED_FILES + [b'{"too": "late"}\n'] * 4),
        (Reading(), [b"word"] * 9 + [b"id,text\n1,a\n", b'{"a": 1}\n', "é".encode("utf-16")]),
        (Reading(), [gzip.compress(b"word"), b"%PDF-", b"caf\xe9 "] * 30),
        (FIELD, [b"body,body\na,b\n"] * 8),
        (FIELD, [b"id,body\n1,a\n", b"Title\nid,body\n1,a\n,\n"] * 6),
        (FIELD, [b'{"other": "a"}\n'] * 9 + [b'{"body": "a"}\n', b'{"other": "a"}\n'] * 4),
    ],
)
def test_the_outcome_is_the_same_as_on_one_core(tmp_path, monkeypatch, helpers, reading, contents):
    pattern = write(tmp_path, contents)

    def outcome():
        findings = Findings()
        try:
            return expand.expand(pattern, reading, findings), findings
        except expand.InputError as error:
            return str(error), findings

    parallel = outcome()
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: {0})
    assert parallel == outcome()
    assert len(helpers) == 2


@pytest.mark.usefixtures("helpers")
@pytest.mark.parametrize("findings", [None, Findings()])
def test_the_helpers_check_the_remaining_files(tmp_path, monkeypatch, findings):
    pattern, seen = write(tmp_path, [b"Title\nid,body\n1,a\n"] * 20), []

    def progress(files):
        seen.append(files)
        if files:
            monkeypatch.setattr(expand, "inspect", None)

    assert len(expand.expand(pattern, FIELD, findings, progress=progress)) == seen[-1] == 20


def test_a_small_job_starts_no_helpers(tmp_path, monkeypatch, helpers):
    monkeypatch.setattr(parallel_check, "HELPER_SECONDS", 1e6)
    expand.expand(write(tmp_path), Reading())
    assert not helpers


@pytest.mark.usefixtures("helpers")
@pytest.mark.parametrize("python", ["false", "/missing"])
def test_no_file_is_lost_if_the_helpers_die_or_cannot_start(tmp_path, monkeypatch, python):
    monkeypatch.setattr(sys, "executable", python)
    assert len(expand.expand(write(tmp_path), Reading())) == 20


def test_ctrl_c_stops_the_helpers(tmp_path, helpers):
    def interrupt(_):
        if helpers:
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        expand.expand(write(tmp_path), Reading(), progress=interrupt)
    assert all(helper.returncode is not None for helper in helpers)
