"""Runs of faultline itself: jobs on clusters made for the measurement, each on an empty Redis.

A job leaves its results in Redis, and checkpoints write all of it. So between two jobs the programs
are stopped, their data are removed, and `fab provision` starts the hosts again: each job has the
same conditions as the first, with workers that run and wait.

A cluster belongs to a checkout, this one or an older one: `fab` runs there, and its hosts run that
checkout's code.
"""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path

import psutil

from bench.harness import REPOSITORY, Bench, cluster, folder
from bench.memory import processes_naming, tree
from bench.peers.answer import TOP, answer
from bench.suite.corpora import Corpus
from bench.suite.systems import SHOWN, RunResult, lines_digest, whole
from provision.connect.factory import connect
from provision.connect.hosts import Hosts, results_or_raise
from provision.host.supervisord.supervision import supervisorctl
from provision.inventory.model import Host
from provision.named_inventory import open_inventory

#: The program in a checkout that reads a job's answer on a host.
READER = "bench/suite/published_counts.py"
STOP = "{control} stop all"
EMPTY = "for d in jobs redis; do find {}/$d -mindepth 1 -delete 2>/dev/null || true; done"
COUNTED, PUBLISHED = "counted", "published"


class Jobs:
    """One cluster, and jobs on it."""

    def __init__(self, bench: Bench, idle: int) -> None:
        self._bench = bench
        self._inventory = open_inventory(str(bench.inventory), reaches_hosts=False)
        self._idle = idle
        self._fresh = False
        self._run_on_hosts(STOP)

    def reset(self) -> None:
        """Bring the cluster to its state after provisioning: no job, nothing in Redis.

        All programs must be stopped before.
        """
        self._run_on_hosts(f"{EMPTY}; {{control}} start all")
        self._bench.fab("provision")
        # All hosts have the same per_host. Stop some workers to get the wanted total.
        self._run_on_hosts("{control} stop workers:*", self._inventory.hosts[::-1][: self._idle])
        self._fresh = True

    def _run_on_hosts(self, script: str, hosts: Iterable[Host] | None = None) -> None:
        """Run a shell command on these hosts, or all, at once."""

        def run(host: Host) -> None:
            folder = self._inventory.folder(host)
            command = script.format(shlex.quote(str(folder)), control=supervisorctl(folder))
            opened.connector(host).run(command, timeout=120)

        with Hosts(self._inventory) as opened:
            results_or_raise(opened.each(run, hosts))

    def count(self, corpus: Corpus, *words: str, memory: bool = False) -> RunResult:
        """Count a corpus by `fab start-job --input ...` and these words.

        Seconds are those of the whole command. ``more`` has the seconds from the job's submission
        until all replicas had every count and a driver had summed them up, and until all had
        published.
        """
        command = ["start-job", "--input", corpus.pattern, *words]
        return self._run(command, self._look, memory=memory)

    def map_reduce(self, corpus: Corpus, app: str, reduces: int) -> RunResult:
        """Run an app by `fab map-reduce`. A relative path is one in the cluster's checkout."""
        with folder() as made:
            output = made / "output"
            command = ["map-reduce", "--engine", "cluster", "--app", app, "--input", corpus.pattern]
            command += ["--output", str(output), "--reduces", str(reduces)]

            def look(result: RunResult, _: str) -> None:
                result.answer = result.answer if result.error else lines_digest(output)

            return self._run(command, look)

    def _run(
        self, words: list[str], look: Callable[[RunResult, str], None], *, memory: bool = False
    ) -> RunResult:
        """Run `fab` with these words on an empty cluster; ``look`` completes the result."""
        try:
            if not self._fresh:
                self.reset()
            self._fresh = False
            supervisors = self._supervisors() if memory else []
            result, out = whole(
                self._bench.command(*words),
                memory=memory,
                beside=lambda: [process for top in supervisors for process in tree(top.pid)],
                **self._bench.popen_options,
            )
            look(result, out)
            return result
        except RuntimeError as error:
            return RunResult(error=" ".join(str(error).split())[-SHOWN:])
        finally:
            # Checkpoints and compaction follow a job, and would slow down the next case.
            self._run_on_hosts(STOP)

    def _look(self, result: RunResult, out: str) -> None:
        """Read the replicas' state and the job's figures, and store them in ``result``."""
        name = re.search(r"^job (\S+): complete", out, re.MULTILINE)
        if result.error or name is None:
            result.error = result.error or f"the job is incomplete: {out[-SHOWN:]}"
            return
        status = json.loads(self._bench.fab("status", "--json", check=False))
        replicas = status["replicas"].values()
        if not (status["converged"] and all(replica["published"] for replica in replicas)):
            result.error = "the replicas differ"
            return
        result.redis = sum(replica["redis"]["memory"] for replica in replicas)
        figures = json.loads(
            self._bench.fab("start-job", "--name", name[1], "--top", "0", "--json").splitlines()[-1]
        )
        result.more = {COUNTED: figures["counted"], PUBLISHED: figures["seconds"]}
        result.answer = self._answer(name[1])

    def _answer(self, name: str) -> dict[str, object]:
        host = self._inventory.replicas[0]
        folder = self._inventory.folder(host)
        words = [f"{folder}/env/bin/python", "-c", (self._bench.folder / READER).read_text()]
        command = shlex.join([*words, f"{folder}/etc/wc.json", name, str(TOP)])
        with connect(self._inventory, host) as connector:
            out = connector.run(command, user=self._inventory.worker_user, timeout=300).stdout
        counts = json.loads(out.splitlines()[-1])
        return vars(answer(counts["distinct"], counts["total"], counts["top"]))

    def _supervisors(self) -> list[psutil.Process]:
        """Return each host's supervisord, the parent of Redis, driver, workers and repair."""
        folders = [self._inventory.folder(host) for host in self._inventory.hosts]
        return processes_naming(*(f"/supervisord -c {folder}/etc/" for folder in folders))


@contextmanager
def replicas(number: int, *, workers: int = 0, folder: Path = REPOSITORY) -> Iterator[Jobs]:
    """Yield a cluster of ``number`` hosts, each with a replica and a driver.

    ``workers`` is their number in all, by default two on each host; surplus ones are stopped.
    ``folder`` is the checkout whose code it runs.
    """
    workers = workers or 2 * number
    per_host = -(-workers // number)
    idle = number - workers // per_host
    with cluster(number, folder=folder, per_host=per_host) as bench:
        yield Jobs(bench, idle)
