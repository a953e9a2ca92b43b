"""The log in which a worker records how much it has counted."""

from pathlib import Path

from wc.host import work_log, worker_files
from wc.host.work_log import BATCHES, Work, WorkLog


def test_the_work_log_keeps_its_totals_despite_restarts_and_partial_lines(
    tmp_path: Path,
) -> None:
    """The log must also stay small, however many entries are added to it."""
    worker_files.write(tmp_path, "worker-0", 1)
    for _ in range(3):
        log = WorkLog(tmp_path, "worker-0")
        for number in range(1000):
            log.add(Work("ab"[number % 2], number + 1.0, 0.5, 0.25, 2, 10))
        with (tmp_path / ".workers/worker-0.work").open("a") as file:
            file.write('["a", 17')
    assert work_log.of_job(tmp_path, "a") == {"worker-0": Work("a", 0, 750, 375, 3000, 15000)}
    assert len(work_log.read(tmp_path)["worker-0"]) <= 2 * BATCHES + 2
