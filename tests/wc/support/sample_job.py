"""Submit a word count over a few tiny files, then inspect, revise and verify it.

The methods that start processes or wait need a stepped cluster.
"""

import json
from collections import Counter

from tests.wc.support.texts import write_files
from wc.backends.redis.keys import JobKeys
from wc.backends.redis.result_store import ResultStore
from wc.jobs import repair_logs
from wc.jobs.job_folder import JobFolder

#: How far the simulated clock advances between polls, in seconds.
TICK = 0.3


def submit_job(cluster, name="job", *, files=3, **options):
    """Write input files and submit a job that counts them.

    ``files`` is either the number of files to generate or a dict of {name: bytes}. By default, each
    file is one split. The first file belongs to h1, the second to h2, and so on in turn.
    """
    inputs = cluster.folder / f"inputs-{name}"
    if isinstance(files, int):
        write_files(inputs, files, repeat=2)
    else:
        inputs.mkdir()
        for file, content in files.items():
            (inputs / file).write_bytes(content)
    return SampleJob(cluster, cluster.submit(name, f"{inputs}/*.txt", **options), inputs)


class SampleJob:
    """A submitted job. Its files are in the directory ``inputs``, and are listed in ``paths``."""

    def __init__(self, cluster, spec, inputs):
        self.cluster, self.spec, self.inputs = cluster, spec, inputs
        self.name = spec.name
        self.keys = JobKeys(spec.name)
        self.paths = sorted(inputs.iterdir())

    def enqueue(self):
        """Start every driver, let each enqueue its splits, and return the drivers."""
        drivers = self.cluster.drivers()
        for driver in drivers:
            driver.turn()
        return drivers

    def start(self):
        """Start every driver and a single worker, which claims splits from every host."""
        self.cluster.drivers()
        self.cluster.worker("h1")

    # Waiting.

    def wait_until(self, check, what):
        return self.cluster.wait_until(check, what, tick=TICK)

    def wait(self, *hosts):
        """Run until the job has finished on these hosts (default: all). Return their outcomes."""
        for host in (hosts := hosts or self.spec.origins):
            try:
                self.wait_until(lambda h=host: self.outcome(h), f"{host} finishes the job")
            except AssertionError as error:
                error.add_note(self.cluster.node(host).log()[-3000:])
                raise
        return [self.outcome(host) for host in hosts]

    def wait_and_verify(self, *hosts):
        """Like ``wait``, but also assert that the job is complete and its counts are exact."""
        hosts = hosts or self.spec.origins
        outcomes = self.wait(*hosts)
        assert [outcome.dead for outcome in outcomes] == [{}] * len(hosts)
        assert all(outcome.complete for outcome in outcomes)
        assert self.cluster.counts_of(self.name, hosts) == [self.expected_counts()] * len(hosts)
        assert self.cluster.exceptions == []
        return outcomes

    def wait_until_reopened(self, host):
        """Run until a host's driver has resumed the finished job."""
        before = self.outcome(host)
        self.wait_until(lambda: self.outcome(host) != before, f"{host} reopens the job")

    def wait_until_compacted(self):
        self.wait_until(lambda: self.cluster.is_compacted(self.name), "the job is compacted")

    # Inspecting.

    def expected_counts(self):
        """Count the words that are currently in the input files."""
        texts = [path.read_text("utf-8-sig", self.spec.errors) for path in self.inputs.iterdir()]
        return Counter(" ".join(texts).split())

    def folder(self, host):
        return JobFolder(self.cluster.node(host).folder / "jobs" / self.name)

    def store(self, host):
        return ResultStore(self.cluster.client(host), self.name)

    def outcome(self, host):
        return self.folder(host).outcome()

    def troubles(self, host):
        """Return the problems that a host's driver is reporting, as {source: message}."""
        progress, _ = self.folder(host).read_progress()
        return progress.troubles if progress else {}

    def queued(self, host, origin=None):
        """Return the length of a host's queue, or of the queue that it adopted from ``origin``."""
        return self.cluster.client(host).xlen(self.keys.tasks(origin or host))

    def applied(self, host):
        """Return how many of the job's splits a replica has."""
        client = self.cluster.client(host)
        return sum(client.bitcount(self.keys.applied(origin)) for origin in self.spec.origins)

    def splits_counted(self):
        """Return how many splits the workers have counted, over all revisions."""
        return sum(len(self.store(host).latencies()) for host in self.spec.origins)

    def stat(self, name):
        """Return a statistic, such as "takeovers", summed over all replicas."""
        return sum(status.stats.get(name, 0) for status in self.cluster.statuses(self.name))

    def losses(self):
        """Return how many lost splits were recounted, and how many were copied from a replica."""
        totals = [repair_logs.total_losses(self.folder(host).path) for host in self.spec.origins]
        return {kind: sum(total[kind] for total in totals) for kind in repair_logs.LOSS_KINDS}

    def ask(self, host, command, *options, stdin=None):
        """Run `python -m wc COMMAND --job NAME` on a host. ``stdin`` is encoded as JSON."""
        node = self.cluster.node(host)
        return self.cluster.ask(
            node, command, "--job", self.name, *options, stdin=json.dumps(stdin)
        )

    def files(self, host):
        """Return the paths of the input files that are assigned to a host."""
        return [path for path, *_ in self.ask(host, "files")["files"]]

    # Revising.

    def revise(self, **changes):
        """Prepare and activate the next revision, and return each host's answer.

        Each keyword is a host name, and its value is the result of calling `change`.
        """
        revision = self.folder("h1").manifest().revision + 1
        answers = {
            host: self.ask(
                host, "revise", stdin=changes.get(host, change()) | {"revision": revision}
            )
            for host in self.spec.origins
        }
        for host in self.spec.origins:
            self.ask(host, "activate", "--revision", str(revision))
        return answers


def change(*, retract=(), add=(), **options):
    """Build one host's part of a revision, which lists the files to retract and to add."""
    rows = [[str(p), p.stat().st_size, p.stat().st_mtime_ns, "none", False] for p in add]
    return {"retracted": list(map(str, retract)), "files": rows, **options}
