"""Schedules that end with the worst that can happen straight after a command has succeeded.

The user deletes the input, and every host loses power. The counts must still come back.
"""

from __future__ import annotations

import shutil
import sys
from unittest import mock

from faultline.cluster.jobs.progress.job_progress import from_drivers
from faultline.cluster.jobs.progress.saving import require_saved
from tests.wc.stepping.cluster import SteppedCluster
from tests.wc.stepping.controller import SteppedHosts, stepped_inventory
from tests.wc.stepping.revisions import RevisionSchedules
from tests.wc.stepping.schedules import Schedules
from tests.wc.stepping.simulation import JOB, TICK
from tests.wc.support.twin import NAMES
from wc.driver import job_loop
from wc.protocol.job_progress import HostProgress


class _EndingInPowerCut(Schedules):
    """Hosts save the job's result, and treat it as a large one, which is written while counting."""

    def __init__(self, cluster: SteppedCluster) -> None:
        super().__init__(cluster)
        self._patches = [
            mock.patch.dict(cluster.options, saves_results=True),
            mock.patch.object(job_loop, "SMALL_BYTES", 0),
        ]
        for patch in self._patches:
            patch.start()

    def teardown(self) -> None:
        if not hasattr(self, "all"):
            self._undo_patches()
            return

        try:
            if sys.exception() is None:  # do not hide the failure of an earlier step
                self._run_until_success()
                self._lose_everything_else()
        finally:
            self.all.close()
            self._undo_patches()

    def _undo_patches(self) -> None:
        for patch in self._patches:
            patch.stop()

    def _run_until_success(self) -> None:
        """Run the job until the very step at which `fab start-job` would exit with code 0."""
        if self.all.has_lost_files:
            self.all.finish()  # the lost file may have been the only saved result
        self.all.heal()

        def has_ended() -> bool:
            self.all.check()
            if self.all.spec.manual_repair:
                self.all.read_repair("h1").run()
            return self._has_ended()

        self.cluster.wait_until(has_ended, "the job finishes", tick=TICK)
        outcomes = {name: self.all.folder(name).outcome() for name in NAMES}
        updates = {name: HostProgress(phase="done", outcome=outcomes[name]) for name in NAMES}
        job = from_drivers(self.all.spec, updates)
        with SteppedHosts(stepped_inventory(self.cluster.folder), self.cluster) as hosts:
            assert require_saved(hosts, job).saved

    def _has_ended(self) -> bool:
        revision = len(self.all.revisions) - 1
        outcomes = [self.all.folder(name).outcome() for name in NAMES]
        return all(o and o.complete and o.revision == revision for o in outcomes)

    def _lose_everything_else(self) -> None:
        """Delete the input and cut the power. Then check that the exact counts come back."""
        shutil.rmtree(self.cluster.folder / "inputs")
        self.cut_power(NAMES)
        expected = [self.all.revisions[-1].value()] * len(NAMES)

        def is_restored() -> bool:
            if self.all.spec.manual_repair:
                self.all.read_repair("h1").run()
            return self.all.is_finished() and self._has_ended()

        self.cluster.wait_until(is_restored, "the result is restored", tick=TICK)
        assert self.cluster.counts(JOB) == expected
        assert not self.cluster.exceptions


class PowerCutSchedules(RevisionSchedules, _EndingInPowerCut):
    """Commands revise the job, and those that are still running finish before the power cut."""
