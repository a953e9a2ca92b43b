"""Asking the hosts to list a job's input files."""

from __future__ import annotations

import gc
import itertools
import threading
from types import SimpleNamespace
from typing import Any

import pytest

from faultline.cluster.jobs.inputs import plan_files
from faultline.cluster.wc_client.job_hosts import HostError
from provision.inventory.inventory_file import load
from tests.support.netns import CHECKOUT
from wc.jobs.input_findings import Findings
from wc.jobs.job_options import Reading
from wc.requests.input_requests import PlanReply, ScannedReply

INVENTORY = load(CHECKOUT / "inventory.toml")
NO_FILES = PlanReply(Findings(), host="h1", bytes=0, files=[])


def test_slow_planning_reports_its_progress(monkeypatch: pytest.MonkeyPatch) -> None:
    # h1 keeps planning until three progress messages have been reported. h2 fails to report its
    # progress.
    for name in ("FIRST_REPORT_SECONDS", "REPORT_INTERVAL_SECONDS"):
        monkeypatch.setattr(plan_files, name, 0.0)
    seen = itertools.chain([None, 1000, 2000], itertools.repeat(None))
    enough = threading.Event()
    messages: list[str] = []

    class Cluster:
        inventory = INVENTORY

        def call_first(self, hosts: Any, _: Any) -> Any:
            assert enough.wait(60)
            return NO_FILES

        def call_each(self, *_: Any) -> dict[str, Any]:
            return {
                "h1": ScannedReply(next(seen)),
                "h2": HostError("h2", "No reply."),
            }

    def report(text: str) -> None:
        messages.append(text)
        if len(messages) == 3:
            enough.set()

    cluster: Any = Cluster()
    rows = plan_files.list_files(cluster, "/*", Reading(), Findings(), shared=True, report=report)
    assert rows == {"h1": []}
    assert messages[:3] == [
        "planning: 1,000 files so far",
        "planning: 2,000 files so far",
        "planning: receiving the file list",
    ]


def test_planning_does_not_enable_a_disabled_garbage_collector() -> None:
    cluster = SimpleNamespace(call_first=lambda *_: NO_FILES)
    cluster.inventory = INVENTORY
    gc.disable()
    try:
        plan_files.list_files(cluster, "/*", Reading(), Findings(), shared=True)
        assert not gc.isenabled()
    finally:
        gc.enable()
