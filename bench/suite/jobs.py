"""Benchmark faultline jobs on dedicated clusters.

A job leaves its results in Redis, which would slow down later checkpoints. Between jobs, we
therefore stop all programs, delete their data and run `fab provision` again, so that every job
starts with an empty Redis and idle workers.

Each cluster uses `fab` and the host code from a single checkout, either this one or another one.
"""

from __future__ import annotations

import json
import re
import shlex
import subprocess
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import psutil

from bench.harness import Bench, cluster, folder, processor_seconds
from bench.memory import processes_matching, sample, shares, tree
from bench.peers.answer import TOP, answer
from bench.suite.cases import CPU, IDLE, INVALID, VERIFY
from bench.suite.corpora import JSON_TWEETS, TWEETS, Corpus
from bench.suite.systems import LIMIT_SECONDS, SHOWN, RunResult, lines_digest, time_command
from provision.clusters.named_inventory import open_inventory
from provision.connect.contract import ConnectorError
from provision.connect.factory import connect
from provision.connect.hosts import Hosts, results_or_raise
from provision.host.supervisord.supervision import supervisorctl
from provision.inventory.schema import Host

#: The script that reads a job's results on a host, relative to the cluster's checkout.
READER = "bench/suite/published_counts.py"
#: The script that waits for a cluster to become idle. It always comes from this checkout.
WAITER = Path(__file__).with_name("await_idle.py")
COMPLETE = re.compile(r"^job (\S+): complete", re.MULTILINE)
#: How long to wait for all programs to start.
START_SECONDS = 120
#: How long a cluster must be quiet to be idle. This covers a round of the saver and of the audit.
QUIET_SECONDS = 2.5
#: The average CPU use of a quiet cluster's processes is below this fraction of a core.
QUIET_CORES_PER_PROCESS = 0.007
STOP = "{control} stop all"
EMPTY = "for d in jobs redis; do find {}/$d -mindepth 1 -delete 2>/dev/null || true; done"
COUNTED, PUBLISHED = "counted", "published"


class Jobs:
    """Runs and measures jobs on a cluster."""

    def __init__(self, bench: Bench, idle: int) -> None:
        self._bench = bench
        self._inventory = open_inventory(str(bench.inventory), reaches_hosts=False)
        self._idle = idle
        self._fresh = False
        self._run_on_hosts(STOP)

    def reset(self) -> None:
        """Reset the cluster to a freshly provisioned state, with no jobs and an empty Redis.

        All programs must already be stopped.
        """
        self._run_on_hosts(f"{EMPTY}; {{control}} start all")
        self._bench.fab("provision")
        # Every host has the same number of workers, so stop some to reach the requested total.
        self._run_on_hosts("{control} stop workers:*", self._inventory.hosts[::-1][: self._idle])
        _await_start(self._processes()())
        self._fresh = True

    def _run_on_hosts(self, script: str, hosts: Iterable[Host] | None = None) -> None:
        """Run a shell command in parallel on the given hosts (default: all)."""

        def run(host: Host) -> None:
            folder = self._inventory.folder(host)
            command = script.format(shlex.quote(str(folder)), control=supervisorctl(folder))
            opened.connector(host).run(command, timeout=120)

        with Hosts(self._inventory) as opened:
            results_or_raise(opened.each(run, hosts))

    def count(self, corpus: Corpus, *words: str, memory: bool = False) -> RunResult:
        """Time `fab start-job` on a corpus, passing ``words`` as extra arguments.

        In the result, ``seconds`` is the duration of the whole command. The ``more`` field records
        how long after submission the counts were replicated and summed, and how long it took until
        every replica had published them.
        """
        return self._run([*_start_job(corpus), *words], self._collect, memory=memory)

    def count_only(self, corpus: Corpus, *, memory: bool = False) -> RunResult:
        """Time `fab start-job`, checking only its exit code."""
        return self._run(_start_job(corpus), lambda *_: None, memory=memory)

    def export(self, corpus: Corpus, output: Path, *, memory: bool) -> RunResult:
        """Time `fab top --output` on a job that has just finished, and measure its extra memory."""
        setup = [_start_job(corpus), ["checkpoint"]]
        return self._run(["top", f"--output={output}"], lambda *_: None, memory=memory, setup=setup)

    def count_and_export(self, corpus: Corpus, output: Path) -> RunResult:
        """Time `fab start-job` and the `fab top --output` that follows it, together."""

        def export(result: RunResult, _: str) -> None:
            if not result.error:
                command = self._bench.command("top", f"--output={output}")
                exported, _ = time_command(command, **self._bench.popen_options)
                result.seconds += exported.seconds
                result.processor_seconds += exported.processor_seconds
                result.error = exported.error

        return self._run(_start_job(corpus), export)

    def count_until_idle(
        self, corpus: Corpus, *, verify: bool, save_now: bool = False, memory: bool = True
    ) -> RunResult:
        """Count a corpus and keep measuring until the cluster is idle.

        The total elapsed time and the CPU time are stored in the result's ``more`` field. If
        ``verify`` is set, the duration of `fab verify` is stored there too. ``save_now`` starts the
        final checkpoint as soon as compaction is done, instead of waiting until it is due.
        """

        def collect(result: RunResult, out: str) -> None:
            name = COMPLETE.search(out)
            more = self._await_idle(result, name[1], save_now) if name else {}
            self._collect(result, out)
            result.more = more
            if verify:
                time_verify(result, **self._bench.popen_options)

        return self._run(_start_job(corpus), collect, memory=memory)

    def _await_idle(self, result: RunResult, name: str, save_now: bool) -> dict[str, float]:
        """Wait for the cluster to become idle and return the elapsed time and CPU time.

        This also records the disk usage in ``result``, and the memory if it is being measured.
        """
        began = time.perf_counter()
        cpu_before = processor_seconds()
        with sample(self._processes() if result.memory else list) as peak:
            mode = "save" if save_now else "wait"
            waiter_cpu = float(self._python(WAITER, name, str(LIMIT_SECONDS), mode))
            _await_quiet(self._processes()())
            more = {
                IDLE: result.seconds + time.perf_counter() - began - QUIET_SECONDS,
                CPU: result.processor_seconds + processor_seconds() - cpu_before - waiter_cpu,
            }
        result.memory = max(result.memory, peak.size)
        du = ["du", "-sB1", *(str(self._inventory.folder(host)) for host in self._inventory.hosts)]
        lines = subprocess.run(du, capture_output=True, text=True, check=False).stdout.splitlines()
        result.disk = sum(int(line.split()[0]) for line in lines)
        return more

    def map_reduce(self, corpus: Corpus, app: str, reduces: int) -> RunResult:
        """Time `fab map-reduce` on a corpus. ``app`` may be relative to the cluster's checkout."""
        with folder() as made:
            output = made / "output"
            command = ["map-reduce", "--engine", "cluster", "--app", app, "--input", corpus.pattern]
            command += ["--output", str(output), "--reduces", str(reduces)]

            def collect(result: RunResult, _: str) -> None:
                result.answer = result.answer if result.error else lines_digest(output)

            return self._run(command, collect)

    def _run(
        self,
        words: list[str],
        collect: Callable[[RunResult, str], None],
        *,
        memory: bool = False,
        setup: Sequence[list[str]] = (),
    ) -> RunResult:
        """Run a `fab` command on an empty cluster, then call ``collect`` to fill in the result.

        The commands in ``setup`` run first, and their time and memory are not counted.
        """
        try:
            if not self._fresh:
                self.reset()
            self._fresh = False
            for command in setup:
                self._bench.fab(*command)
            processes = self._processes()
            result, out = time_command(
                self._bench.command(*words),
                memory=memory,
                other_processes=processes,
                baseline=shares(processes()) if setup else None,
                **self._bench.popen_options,
            )
            collect(result, out)
            return result
        except (RuntimeError, ConnectorError) as error:
            return RunResult(error=" ".join(str(error).split())[-SHOWN:])
        finally:
            # Checkpoints and compaction follow a job, and would slow down the next case.
            self._run_on_hosts(STOP)

    def _collect(self, result: RunResult, out: str) -> None:
        """Check that the replicas have converged, and add the job's statistics to ``result``."""
        name = COMPLETE.search(out)
        if result.error or name is None:
            result.error = result.error or f"The job did not complete: {out[-SHOWN:]}"
            return
        status = json.loads(self._bench.fab("status", "--json", check=False))
        replicas = status["replicas"].values()
        if not (status["converged"] and all(replica["published"] for replica in replicas)):
            result.error = "The replicas did not converge."
            return
        result.redis = sum(replica["redis"]["memory"] for replica in replicas)
        figures = json.loads(
            self._bench.fab("start-job", "--name", name[1], "--top", "0", "--json").splitlines()[-1]
        )
        result.more = {COUNTED: figures["counted"], PUBLISHED: figures["seconds"]}
        result.answer = self._answer(name[1])

    def _answer(self, name: str) -> dict[str, object]:
        counts = json.loads(self._python(self._bench.folder / READER, name, str(TOP)))
        return vars(answer(counts["distinct"], counts["total"], counts["top"]))

    def _python(self, program: Path, *arguments: str) -> str:
        """Run a Python script on the first replica's host and return its last line of output.

        The script receives the path to wc.json, followed by ``arguments``.
        """
        host = self._inventory.replicas[0]
        folder = self._inventory.folder(host)
        words = [f"{folder}/env/bin/python", "-Pc", program.read_text(), f"{folder}/etc/wc.json"]
        command, user = shlex.join([*words, *arguments]), self._inventory.worker_user
        with connect(self._inventory, host) as connector:
            out = connector.run(command, user=user, timeout=2 * LIMIT_SECONDS).stdout
        return out.splitlines()[-1]

    def _processes(self) -> Callable[[], list[psutil.Process]]:
        """Return a function that lists the supervisord processes and all their descendants."""
        folders = [self._inventory.folder(host) for host in self._inventory.hosts]
        supervisors = processes_matching(*(f"/supervisord -c {folder}/etc/" for folder in folders))
        return lambda: [process for top in supervisors for process in tree(top.pid)]


def time_verify(result: RunResult, *words: str, **popen_options: Any) -> None:
    """Run `fab verify` after a successful job, and add its time and any error to ``result``."""
    if not result.error:
        verified, out = time_command(Bench.command("verify", "--json", *words), **popen_options)
        result.more[VERIFY] = verified.seconds
        is_invalid = json.loads(out or "{}").get("verdict") == "invalid"
        result.error = INVALID if is_invalid else verified.error


def _start_job(corpus: Corpus) -> list[str]:
    options = {TWEETS: ["--tokenizer", "tweets-csv"], JSON_TWEETS: ["--column", "text"]}
    return ["start-job", "--input", corpus.pattern, *options.get(corpus.kind, [])]


def _await_start(processes: list[psutil.Process]) -> None:
    """Wait until every process has gone idle at least once.

    `fab provision` returns while the processes are still importing modules, which would distort the
    measurements.
    """

    def is_busy(process: psutil.Process) -> bool:
        with suppress(psutil.NoSuchProcess):
            return process.status() in (psutil.STATUS_RUNNING, psutil.STATUS_DISK_SLEEP)
        return False

    deadline = time.monotonic() + START_SECONDS
    while processes := list(filter(is_busy, processes)):
        if time.monotonic() > deadline:
            raise RuntimeError(
                f"Timed out after {START_SECONDS} s waiting for {len(processes)} of the programs "
                "to start."
            )
        time.sleep(0.1)


def _await_quiet(processes: list[psutil.Process]) -> None:
    """Wait until the processes use almost no CPU time, because the result may still be saved."""

    def cpu_seconds() -> float:
        total = 0.0
        for process in processes:
            with suppress(psutil.NoSuchProcess):
                times = process.cpu_times()
                total += times.user + times.system
        return total

    deadline = time.monotonic() + LIMIT_SECONDS
    while time.monotonic() < deadline:
        cpu_before = cpu_seconds()
        time.sleep(QUIET_SECONDS)
        if cpu_seconds() - cpu_before < QUIET_SECONDS * QUIET_CORES_PER_PROCESS * len(processes):
            return
    raise RuntimeError(f"The cluster is still busy after {LIMIT_SECONDS} s.")


@contextmanager
def replicas(number: int, *, workers: int = 0, **options: Any) -> Iterator[Jobs]:
    """Yield a cluster in which every host runs a replica and a driver.

    ``number`` is the number of hosts, and ``workers`` is the total number of workers to keep
    running (default: two per host). Other options are passed to ``cluster``.
    """
    workers = workers or 2 * number
    per_host = -(-workers // number)
    idle = number - workers // per_host
    with cluster(number, per_host=per_host, **options) as bench:
        yield Jobs(bench, idle)
