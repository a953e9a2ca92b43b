"""Jobs stay exact during partitions, and a chaos run detects a bug that corrupts the counts."""

from __future__ import annotations

import json
import random
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import replace

import pytest

from faultline.all_commands import COMMANDS
from faultline.cluster.faults.network import topology
from faultline.cluster.jobs.inputs.plan_files import files_by_origin
from faultline.cluster.jobs.options.job_request import JobRequest
from faultline.cluster.jobs.submission.build_spec import build_spec
from faultline.cluster.jobs.submission.submit_job import Submission, activation, prepare
from faultline.cluster.wc_client.job_hosts import JobHosts
from faultline.testing.chaos.word_count_jobs import Work
from tests.cluster.faults.commands import run
from tests.cluster.faults.network.wires import heal, partition, rules
from tests.end_to_end.support import admin, applied, holding
from tests.support.netns import CHECKOUT, poll
from tests.wc.support import mutants
from wc.backends.redis import functions
from wc.jobs.input_findings import Findings

pytestmark = [pytest.mark.cluster, pytest.mark.xdist_group("partitions")]
HOSTS = ("h1", "h2", "h3")
#: The size of the input. Each origin gets about 200 splits, so the job outlasts all the partitions.
FILES, WORDS_PER_FILE, SPLIT_BYTES = 3, 100_000, 4096


class Turnstile:
    """A gate that lets each worker count at most one batch per call to `turn`.

    Workers are always blocked at one of two hold points, so the job cannot finish early on a fast
    machine.
    """

    def __init__(self, cluster):
        self._cluster, self._held = cluster, ExitStack()
        self._points = ["after-claim", "after-commit"]
        self.turn()

    def turn(self):
        with self._held:  # release the old hold point only after the new one is active
            self._held = ExitStack()
            for host in HOSTS:
                self._held.enter_context(self._cluster.hold(host, self._points[0]))
        self._points.reverse()

    def close(self):
        self._held.close()


def submit_job(cluster, folder, job):
    """Start a job of many small splits, which the workers claim one at a time."""
    rng, words = random.Random(7), [f"word{number}" for number in range(500)]
    for number in range(FILES):
        (folder / f"{number}.txt").write_text(" ".join(rng.choices(words, k=WORDS_PER_FILE)))
    pattern = f"{folder}/*.txt"
    request = JobRequest(pattern, job, {"split_size": SPLIT_BYTES})
    with JobHosts(cluster.inventory) as hosts:
        shares = files_by_origin(hosts, request, print, Findings())
        spec = replace(build_spec(cluster.inventory, request, shares), batch=1)
        prepare(hosts, Submission(spec, shares), HOSTS)
        hosts.call_each(hosts.origins(spec), activation(spec))


def test_a_job_keeps_counting_correctly_during_every_kind_of_partition(cluster, folder):
    """Apart from renaming the hosts, there are 15 ways to partition three hosts."""
    shapes = [{"one_way": cuts} for cuts in topology.classes(topology.pairs(HOSTS), HOSTS)]
    shapes.insert(0, {"links": "h1:h1,h1:h3"})
    replicas = [admin(cluster, host) for host in HOSTS]

    def counted():
        return sum(max(applied(one, "cut", origin) for one in replicas) for origin in HOSTS)

    def count_three_more_splits():
        target = counted() + 3
        poll(lambda: turnstile.turn() or counted() >= target)

    with closing(Turnstile(cluster)) as turnstile:
        submit_job(cluster, folder, "cut")
        count_three_more_splits()
        for shape in shapes:
            print(f"partition {shape}")
            fault = partition(cluster, unmeasured=True, **shape)
            count_three_more_splits()
            heal(cluster, only=fault["id"])
            count_three_more_splits()

    run(cluster, "start-job --name cut")
    assert sorted(run(cluster, "verify --job cut")["replicas"]) == list(HOSTS)
    assert run(cluster, "read-repair --job cut")["converged"]
    again = run(cluster, "read-repair --job cut")
    assert (again["missing"], again["copied"]) == (0, 0)


def has_recorded_progress_since_a_partition(cluster, after):
    faults = run(cluster, "faults --last 1h")["faults"]
    cuts = [f["began"] for f in faults if f["fault"] == "partition" and f["began"] > after]
    files = cluster.folder("h1").glob("jobs/chaos-*/samples.jsonl")
    return cuts and any(file.stat().st_mtime > max(cuts) + 1 for file in files)


def test_the_cut_sets_script_runs_a_trial_on_an_existing_cluster(cluster, tmp_path):
    options = ["--links", "h2:h3", "--inventory", cluster.path, "--report", tmp_path / "cuts.md"]
    command = [sys.executable, "scripts/cut_sets", *options, "--json"]
    began = time.time()

    # Let each worker commit only one batch, so that the job cannot finish before the partition.
    with ThreadPoolExecutor(1) as background, holding(cluster, "after-commit"):
        script = background.submit(
            subprocess.run, command, cwd=CHECKOUT, capture_output=True, text=True, check=False
        )
        poll(lambda: script.done() or has_recorded_progress_since_a_partition(cluster, began))
    done = script.result()
    assert done.returncode == 0, done.stderr
    answer = json.loads(done.stdout)
    assert (answer["sets"], answer["run"], answer["exact"], answer["retried"]) == (1, 1, 1, 0)
    assert "1 exact, 0 not exact, 0 unknown" in (tmp_path / "cuts.md").read_text()


#: A planted bug that only takes effect when repair copies several splits at once after a partition.
BAD_REPAIR = mutants.LuaBug(
    "repair stores the counts of a batch's first split for all of its splits",
    "  return as_numbers(merge(results(keys), args[1], seqs, deltas))\n",
    "  local new = merge(results(keys), args[1], seqs, deltas)\n"
    "  for i, seq in ipairs(seqs) do\n"
    "    if new[i] then redis.call('HSET', results(keys).deltas, seq, deltas[1]) end\n"
    "  end\n"
    "  return as_numbers(new)\n",
)
ISOLATE_H3 = """
workload = "stream"
seconds = 1
steps = [{at = 0, run = "partition --isolate h3 --unmeasured --for 10m"}]
"""


def test_chaos_finds_a_planted_bug_in_repair(cluster, tmp_path, monkeypatch):
    replicas = {host: admin(cluster, host) for host in HOSTS}
    run_workload = Work.until

    def run_workload_during_partition(work, end):
        """Wait for the partition, start the stream, and return once h3 has fallen behind."""
        poll(lambda: all("FL-" in rules(cluster, host) for host in HOSTS))
        run_workload(work, end)
        poll(lambda: applied(replicas["h1"], work.jobs[0], "h1") >= 10)

    monkeypatch.setattr(Work, "until", run_workload_during_partition)
    (tmp_path / "scenario.toml").write_text(ISOLATE_H3)
    options = {"schedule": str(tmp_path / "scenario.toml"), "no_shrink": True}
    try:
        for replica in replicas.values():
            replica.function_load(BAD_REPAIR.source(), replace=True)
        reply = COMMANDS["chaos"].reply(str(cluster.path), options)
    finally:
        for replica in replicas.values():
            replica.function_load(functions.STREAMS.source, replace=True)
    (result,) = reply.answer["runs"]
    assert (reply.code, result["verdict"]) == (1, "invalid")
    assert "not match a serial recount" in str(result["findings"])
