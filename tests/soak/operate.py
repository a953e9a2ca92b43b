"""scripts/soak --operate: do what operators do, in random order, and check that no result is lost.

Each sequence gets a new cluster and a seed of its own. A job's input is deleted as soon as the job
has been verified, so that nothing can be recounted. faultline may refuse an action, but must not
fail halfway through one.
"""

from __future__ import annotations

import json
import secrets
import shutil
import sys
import time
from collections import Counter
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from itertools import count, islice
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory

import toml

from faultline_common.reporting.exit_codes import handle_interruptions
from faultline_common.waiting import wait_until
from tests.soak.options import options
from tests.support.netns import TestCluster, netns_cluster
from tests.wc.support.raft_cluster import raft_files, raft_settings
from wc.counts import delta
from wc.protocol import holdings

#: The number of random actions in a sequence.
ACTIONS = 16
#: How long a job may take to become valid, or to be readable again, in seconds.
SECONDS = 90.0
#: The exit code of a command that was refused before it changed anything.
REFUSED = 2
ANY_CODE = (0, 1, REFUSED)


class Operator:
    """Performs actions on a cluster, and remembers the counts of every verified job."""

    def __init__(self, cluster: TestCluster, inputs: Path) -> None:
        self.cluster, self.inputs = cluster, inputs
        self.verified: dict[str, Counter[str]] = {}
        #: The output of each command that failed after it had started.
        self.failures: list[str] = []
        self._stopped: set[str] = set()
        self._backups: list[Path] = []
        self._versions = count(1)
        self._jobs, self._numbers = count(1), count(len(self.hosts) + 1)

    @property
    def hosts(self) -> list[str]:
        return [host.name for host in self.cluster.inventory.hosts]

    def fab(self, *words: str, codes: tuple[int, ...] = (0,)) -> bool:
        """Run a command, and return False if it was refused."""
        done = self.cluster.fab(*words, code=ANY_CODE)
        outcome = f": {done.stderr.strip()}" if done.returncode else ""
        print(f"    fab {' '.join(words)}{outcome}", flush=True)
        if done.returncode not in (*codes, REFUSED):
            self.failures.append(f"`fab {' '.join(words)}` failed:\n{done.stdout}{done.stderr}")
        return done.returncode != REFUSED

    def provision(self, **changes: object) -> bool:
        """Replace tables of the inventory and provision, or undo that if it is refused."""
        before = self.cluster.path.read_text()
        self.cluster.edit(lambda document: document.update(changes))
        if is_accepted := self.fab("provision"):
            self._stopped.clear()
        else:
            self.cluster.path.write_text(before)
        return is_accepted

    def count(self, repair: str = "auto") -> None:
        """Count and verify a job, and then delete its input."""
        job = f"job{next(self._jobs)}"
        self._run_job(job, "--input", f"{self.inputs}/{job}/*.txt", "--repair", repair)

    def recount(self, job: str) -> None:
        """Replace a job with one that has other input."""
        self._run_job(job, "--replace", "--input", f"{self._input_folder(job)}/*.txt")

    def update(self, job: str) -> None:
        """Update a job after all of its files have changed."""
        self._run_job(job, "--update")

    def unmounted(self, option: str, job: str) -> None:
        """Update or replace a job while its input is missing, which must not change its counts."""
        source = ["--input", f"{self._input_folder(job)}/*.txt"] if option == "--replace" else []
        self.fab("start-job", "--name", job, option, *source, "--no-wait")

    def _input_folder(self, job: str) -> Path:
        return self.inputs / job.partition(".")[0]

    def _write_input(self, folder: Path) -> Counter[str]:
        folder.mkdir(mode=0o755, exist_ok=True)
        version = next(self._versions)
        counts = Counter[str]()
        for number in range(6):
            words = [f"v{version}-{n % (300 + number)}" for n in range(2000)]
            counts.update(words)
            (folder / f"{number}.txt").write_text(" ".join(words))
        return counts

    def _run_job(self, job: str, *options: str) -> None:
        folder = self._input_folder(job)
        counts = self._write_input(folder)
        if not self.fab("start-job", "--name", job, *options, "--no-wait"):
            shutil.rmtree(folder)
            return
        self.verified.pop(job, None)

        def is_valid() -> bool:
            if "manual" in options or "--update" in options:
                self.cluster.fab("read-repair", "--job", job, code=ANY_CODE)
            done = self.cluster.fab("verify", "--job", job, "--json", code=ANY_CODE)
            if not done.returncode:  # a replacement is stored under a new name
                self.verified[json.loads(done.stdout)["job"]] = counts
            return not done.returncode

        # If servers are down, the job may be unable to finish.
        if wait_until(is_valid, SECONDS / 9 if self._stopped else SECONDS, 0.2):
            shutil.rmtree(folder)
        elif not self._stopped:
            self.failures.append(self.cluster.fab("status", "--job", job, code=ANY_CODE).stdout)

    def backup(self) -> bool:
        """Export the first replica, in whatever state it is. Return False if that is refused."""
        file = self.inputs / f"backup-{len(self._backups)}.sqlite"
        replica = self.cluster.inventory.replicas[0].name
        export = ("merge-counters", "--export", replica, "--file", str(file))
        if is_written := self.fab(*export, codes=(0, 1)):  # 1 means that the backup is partial
            self._backups.append(file)
        return is_written

    def merge(self, number: str) -> None:
        """Import one of the backups into every replica."""
        replicas = ",".join(host.name for host in self.cluster.inventory.replicas)
        self.fab("merge-counters", "--import", str(self._backups[int(number)]), "--to", replicas)

    def restore(self, mode: str, *order: str) -> None:
        """Take a backup, replace the whole cluster, and import the backups in the given order."""
        if self.lost_jobs():
            return  # which the final check reports
        self.cluster.fab("read-repair", code=ANY_CODE)
        if not self.backup():
            self.failures.append("A healthy cluster could not be backed up.")
            return
        self.fab("destroy", "--yes")
        self.mode(mode)
        for number in order:
            self.merge(number)
        if not self.lost_jobs():
            self.provision()  # waits until the results are saved

    def damage(self, host: str, job: str) -> None:
        """Change one byte of a saved result, at a time when Redis has a good copy."""
        file = holdings.saved_path(self.cluster.folder(host) / "jobs", job)
        if self._counts(job) != self.verified[job]:
            return
        with suppress(FileNotFoundError), file.open("r+b") as saved:
            saved.seek(saved.read().index(b"FLD") + delta.HEADER_BYTES)
            saved.write(b"X")

    def mode(self, name: str, durability: str = "") -> None:
        redis = {"replication": name} | ({"durability": durability} if durability else {})
        if name == "raft":
            redis |= raft_settings()
        self.provision(redis=redis)

    def add(self, number: str) -> None:
        self._change_hosts((), int(number))

    def replace(self, host: str) -> None:
        """Replace a host with one that has a new name and address."""
        self._change_hosts([host], 1)

    def remove(self, *hosts: str) -> None:
        self._change_hosts(hosts, 0)

    def _change_hosts(self, removed: Sequence[str], added: int) -> None:
        document = toml.loads(self.cluster.path.read_text())
        hosts = [host for host in document["hosts"] if host["name"] not in removed]
        for number in islice(self._numbers, added):
            hosts.append({"name": f"h{number}", "address": f"198.18.0.{number}"})
        if self.provision(hosts=hosts) and removed:
            self.fab("destroy", "--orphans", "--yes")

    def rebuild(self, host: str) -> None:
        """Replace a host with an empty one that has the same name."""
        if self.fab("destroy", "--limit", host, "--yes"):
            self.provision()

    def wipe(self, host: str) -> None:
        self.fab("wipe-redis", "--host", host, "--yes")

    def stop(self, process: str, host: str) -> None:
        if self.fab("stop", "--process", process, "--host", host, "--for", "1h"):
            self._stopped.add(f"{process} {host}")

    def start(self, process: str, host: str) -> None:
        self.fab("start", "--process", process, "--host", host)
        self._stopped.discard(f"{process} {host}")

    def draw(self, rng: Random) -> tuple[str, ...]:
        """Choose an action that makes sense now, as a method's name and its arguments."""
        inventory = self.cluster.inventory
        mode, durability = inventory.redis.replication, inventory.redis.durability
        host, server = rng.choice(self.hosts), rng.choice(inventory.redis_hosts).name
        modes = ["crdt", "single"]
        if len(self.hosts) % 2:
            modes += ["wait", "raft"] if raft_files() else ["wait"]
        step = 2 if mode in ("wait", "raft") else 1  # they need an odd number of hosts
        actions = [
            ("count", rng.choice(["auto", "manual"]) if mode == "crdt" else "auto"),
            *[("mode", rng.choice([name for name in modes if name != mode]))] * 2,
            ("add", str(step))
            if len(self.hosts) < 4
            else ("remove", *rng.sample(self.hosts, step)),
            ("replace", host),
            *[("rebuild", host)] * 2,
            *[("start", *stopped.split()) for stopped in sorted(self._stopped)],
        ]
        if mode in ("crdt", "single"):
            actions.append(("mode", mode, rng.choice(["none", "checkpoint", "aof"])))
        if f"redis {server}" not in self._stopped:
            actions.append(("wipe", server))
            if durability != "none":  # which promises nothing after a restart
                actions += [("stop", "redis", server)] * 3
        if mode == "wait" and f"sentinel {host}" not in self._stopped:
            actions.append(("stop", "sentinel", host))
        return rng.choice([*actions, *self._actions_on_results(rng, server, rng.choice(modes))])

    def _actions_on_results(self, rng: Random, server: str, mode: str) -> list[tuple[str, ...]]:
        if not self.verified:
            return []
        job = rng.choice(sorted(self.verified))
        backups = [str(number) for number in range(len(self._backups) + 1)]
        actions = [
            ("recount", job),
            *[("update", job)] * 2,
            ("unmounted", rng.choice(["--update", "--replace"]), job),
            *[("damage", server, job)] * 2,
            *[("backup",)] * 2,
            ("restore", mode, *rng.sample(backups, len(backups))),
        ]
        if self._backups:
            actions.append(("merge", rng.choice(backups[:-1])))
        return actions

    def perform(self, action: str, *arguments: str) -> None:
        print(f"  {action} {' '.join(arguments)}", flush=True)
        getattr(self, action)(*arguments)

    def lost_jobs(self) -> list[str]:
        """Start every server, and return the verified jobs whose counts do not come back."""
        self.fab("start")
        self._stopped.clear()
        if self.cluster.inventory.redis.replication == "raft":
            self.provision()  # Raft cannot recover from the loss of a majority of its logs
        lost = list(self.verified)

        def are_all_back() -> bool:
            lost[:] = [job for job in lost if self._counts(job) != self.verified[job]]
            return not lost

        wait_until(are_all_back, SECONDS, 1)
        return lost

    def _counts(self, job: str) -> Counter[str]:
        done = self.cluster.fab("top", "--job", job, "--limit", "0", "--json", code=ANY_CODE)
        return Counter(dict(json.loads(done.stdout).get("words", ())))


def play(seed: int) -> list[str]:
    """Run one random sequence on a new cluster, and return what went wrong."""
    rng = Random(seed)
    with ExitStack() as stack:
        folder = Path(stack.enter_context(TemporaryDirectory(prefix="faultline-", dir="/var/tmp")))
        folder.chmod(0o755)
        cluster = stack.enter_context(netns_cluster(folder, workers={"per_host": 1}))
        operator = Operator(cluster, folder)
        operator.perform("mode", mode := rng.choice(["crdt", "single", "wait"]))
        operator.perform("count", "manual" if mode == "crdt" else "auto")
        for _ in range(ACTIONS):
            operator.perform(*operator.draw(rng))
        lost = [f"Lost the verified result of {job}." for job in operator.lost_jobs()]
        return [*lost, *operator.failures]


def main() -> int:
    given = options()
    first = secrets.randbits(32) if given.seed is None else given.seed
    end, sequences, failed = time.monotonic() + given.seconds, 0, []
    handle_interruptions()
    with suppress(KeyboardInterrupt):
        while not sequences or time.monotonic() < end:
            print(f"seed {(seed := first + sequences)}", flush=True)
            for finding in (findings := play(seed)):
                print(f"FINDING (seed {seed}): {finding}", flush=True)
            sequences += 1
            failed += [seed] if findings else []
    print(f"{sequences} sequences, {len(failed)} failed")
    for seed in failed:
        print(f"replay: scripts/soak --operate --seed {seed} --seconds 0")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
