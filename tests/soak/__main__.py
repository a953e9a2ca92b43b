"""scripts/soak: run random `fab chaos` scenarios in rounds, and check the cluster after each."""

from __future__ import annotations

import secrets
import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from platform import machine
from random import Random

from faultline import Cluster, Error
from faultline.cluster.dispatch.temporary_cluster import temporary_cluster
from faultline.cluster.faults.registry import KINDS
from faultline.cluster.jobs.inputs import generated_text
from faultline.history.operation import UNKNOWN, read
from faultline.testing.chaos.fault_choices import kinds_for_workload
from faultline.testing.chaos.judgement import lines
from faultline.testing.chaos.scenario import Scenario, Step
from faultline.testing.chaos.swarm import Swarm
from faultline.testing.chaos.word_count_jobs import remove_job
from faultline.testing.chaos.word_count_runs import word_count
from faultline_common.reporting.exit_codes import handle_interruptions
from faultline_common.reporting.result import Listener
from provision.inventory.schema import Inventory
from tests.soak.leftovers import leftovers
from tests.soak.options import options
from tests.support.netns import TestCluster, poll

TABLES = {
    "redis": {"durability": "checkpoint", "checkpoint_seconds": 5},
    "workers": {"per_host": 2, "lease_seconds": 3},
    "job": {"adopt_after": 5},
}
#: Steps that `fab chaos` never generates. Each round adds one of them to its scenario.
MORE = (
    "kill-worker --all", "slow-worker --to 50% --random --seed {} --for 20", "heal",
    "partition --random --seed {} --for 20", "partition --links h1:h1,h2:h3 --for 20",
)  # fmt: skip
#: What may go wrong with one host in a round, by the name of the fault. Chaos runs only use these
#: faults on request. Each round adds one step for each fault that the machine supports.
WRONG_HOST = {
    "skew-clock": [
        f"{step} --for {seconds} --unmeasured {process}"
        for step in ("--back 3s", "--forward 3s", "--back 1h", "--forward 1h", "--forward 400d")
        for seconds in (3, 15)
        for process in ("", "", "--process redis", "--process driver", "--process worker-0")
    ],
    "corrupt": [
        f"--process {files} --seed {{}} {damage}"
        for files in ("redis", "redis", "driver", "driver --files '.results/*'")
        for damage in ("", "--truncate")
    ],
    "stall-disk": ["--for 2", "--for 8"],
}
#: The length of a scenario and the timeout for each command, in seconds.
SECONDS, LIMIT = 20, 900


def wrong_host(inventory: Inventory, rng: Random) -> Iterator[Step]:
    """Draw steps that skew the clock of one host, damage its files and stall its disk."""
    host = rng.choice(inventory.hosts).name
    for name, variants in WRONG_HOST.items():
        if KINDS[name].refusal(inventory) or (name == "skew-clock" and machine() != "x86_64"):
            continue
        options = rng.choice(variants).format(rng.randrange(10**6))
        yield Step(rng.randrange(1, SECONDS), f"{name} --host {host} {options}".strip())


def play(own: TestCluster, rng: Random) -> None:
    """Run one round, and raise an exception if it fails. All rounds share a job named "kept"."""
    cluster, folder = Cluster(own.path), own.path.with_name("input")
    pattern = f"{folder}/**/*.txt"

    def fab(*words: str, codes: tuple[int, ...] = (0,)) -> None:
        cluster.run(*words, codes=codes, timeout=LIMIT)

    if rng.random() < 0.25:  # so that both a checkpoint and a log get damaged
        durability = rng.choice(("checkpoint", "aof"))
        own.edit(lambda document: document["redis"].update(durability=durability))
        fab("provision")

    generated_text.add_random(folder, rng, 3)
    fab("start-job", "--name", "cancelled", "--input", pattern, "--no-wait")
    remove_job(cluster, "cancelled")
    seed = rng.randrange(10**6)
    kinds = kinds_for_workload(own.inventory, (), is_idle=False)
    drawn = Swarm(own.inventory, kinds, SECONDS, interval=3).draw(seed).steps
    more = Step(rng.randrange(1, SECONDS), rng.choice(MORE).format(seed))
    steps = (*drawn, more, *wrong_host(own.inventory, rng))
    scenario = Scenario("mixed", SECONDS, steps)
    own.path.with_name("scenario.toml").write_text(scenario.dump())  # for the replay command
    # These steps may race with each other, which `fab chaos --schedule` would not allow.
    with word_count(own.inventory, Listener()) as workload:
        run = workload.play(scenario, lambda _: None)
    print(lines(run)[0], flush=True)
    assert run["verdict"] == "valid", "\n".join(lines(run))
    for step in read((own.inventory.runs.folder / run["run"] / "history.jsonl").read_text()):
        assert (step.process, step.result) != ("nemesis", UNKNOWN), f"{step.of}: {step.value}"

    # Cover two cases that `fab chaos` does not: replacing a host, and letting a fault expire.
    rng.choice(sorted(folder.rglob("*.txt"))).unlink()
    start = ("start-job", "--name", "kept", "--input", pattern)
    try:
        fab(*start, "--update", "--force", "--no-wait")
    except Error as error:
        if "no job" not in str(error):  # the first round starts the job
            raise
        fab(*start, "--no-wait")
    if rng.random() < 0.25:
        fab("destroy", "--limit", rng.choice(own.inventory.hosts).name, "--yes")
        fab("provision")
    else:
        fab(*rng.choice(drawn).words, codes=(0, 1))
    poll(lambda: not cluster.run("status", codes=(0, 1), timeout=LIMIT)["faults"])
    fab(*start)
    fab("verify", "--job", "kept")
    listed = [job["name"] for job in own.json("jobs")["jobs"]]
    assert listed == ["kept"], f"jobs lists {listed}"


def main() -> int:
    given, name = options(), f"soak-{secrets.token_hex(3)}"
    seed = secrets.randbits(32) if given.seed is None else given.seed
    rng, end, rounds, findings = Random(seed), time.monotonic() + given.seconds, 0, []
    tables = TABLES
    if Path("/dev/loop-control").exists():
        tables = TABLES | {"cluster": {"name": name, "disk": "2GiB"}}
    else:
        print("This machine has no loop devices, so the soak leaves out disk faults.")
    handle_interruptions()
    with suppress(KeyboardInterrupt), temporary_cluster(name, **tables) as own:
        own.inventory.parent.chmod(0o755)  # let the workers read the input in this folder
        print(f"seed {seed}, inventory {own.inventory}, {given.seconds} s", flush=True)
        try:
            while time.monotonic() < end:
                rounds += 1
                play(TestCluster(own.inventory), rng)
        except Exception as error:
            file = own.inventory.with_name("scenario.toml")
            findings = [f"{error}\nreplay: fab chaos --inventory {own.inventory} --schedule {file}"]
            own.keeps_files, own.keeps_hosts = True, given.keep
    if not (findings and given.keep):
        findings += [f"left behind by destroy: {left}" for left in leftovers(name)]
    print(f"{rounds} rounds")
    for finding in findings:
        print(f"FINDING (seed {seed}, round {rounds}): {finding}")
    return 1 if findings else 0


sys.exit(main())
