"""In random states of a cluster, no sentence of `fab status --all` contradicts its tables.

The rules only read the printed text, and the truth that the state was made from.
"""

import random
import re
from dataclasses import dataclass, replace

import pytest

from faultline.cluster.faults.network.reachability import NO_ANSWER
from faultline.cluster.observe import health, status_details, status_screen
from faultline.cluster.wc_client.job_hosts import HostError
from tests.cluster.observe.states import (
    HOSTS,
    INVENTORY,
    active_fault,
    process,
    snapshot,
    status_of,
)
from wc.protocol.host_state import HostState, Work
from wc.protocol.job_progress import Outcome

ONLY_PROGRAMS = replace(INVENTORY, cluster=replace(INVENTORY.cluster, counting=False))
TROUBLES = ("PAUSED", "STOPPED", "STARTING", "BACKOFF", "FATAL")
BAD_BYTE = "not UTF-8"


@dataclass
class Screen:
    """The text of a status, and the figures in its tables."""

    text: str
    #: The state of each process, by host and name.
    processes: dict[tuple[str, str], str]
    #: The numbers of splits that each readable replica has and is missing.
    replicas: dict[str, tuple[int, int]]
    #: The throughput of each worker in MB/s, and whether it has a fault.
    workers: dict[str, tuple[float, bool]]


def read_screen(status):
    sections = [status_screen.summary(status, has_details=True), *status_details.tables(status)]
    text = "\n".join(line.text for line in status_screen.separated(sections))
    processes = re.findall(r"(?m)^(h\d) +[\d.]+ +(\S+) +0:01:00 +\d+ +([A-Z]+)", text)
    replicas = re.findall(r"(?m)^(h\d) +(\d+) +(\d+) +\w+ +[^\d ]", text)
    workers = re.findall(r"(?m)^(h\d worker-\d) +\d+ +([\d.]+) MB/s .* MB(.*)", text)
    return Screen(
        " ".join(text.split()),
        {(host, name): state for host, name, state in processes},
        {host: (int(splits), int(missing)) for host, splits, missing in replicas},
        {name: (float(speed), bool(fault)) for name, speed, fault in workers},
    )


def random_hosts(rng, programs):
    """Return three snapshots. Often nothing is wrong, and sometimes almost everything is."""
    trouble = rng.choice([0, 0.05, 0.3, 0.9])
    splits = rng.randint(1, 99)
    has_failed_split = rng.random() < trouble / 2

    hosts = []
    for name in HOSTS:
        host = snapshot(rng.randint(0, splits) if rng.random() < trouble else splits, at=55.0)
        host.state.job.digest = f"{host.state.job.origins['h1'].applied:016}"
        host.state.job.dead = {"h1/99": {"error": BAD_BYTE}} if has_failed_split else {}
        host.reaches = {peer: NO_ANSWER if rng.random() < trouble / 4 else "" for peer in HOSTS}
        for program in programs:
            state = rng.choice(TROUBLES) if rng.random() < trouble else "RUNNING"
            is_paused = state == "PAUSED"
            row = process(program, "RUNNING" if is_paused else state, paused=is_paused)
            host.processes.append(row | {"restarts": int(rng.random() < trouble)})

            megabytes = rng.choice([5, 30, 60, 95, 100, 100, 100, 105])
            host.state.work[program] = [Work("books", 54.0, 1.0, 1.0, 1, megabytes * 10**6)]
            if rng.random() < 0.2:
                fault_id = f"{name}-{program}"
                host.faults.append(active_fault(program, id=fault_id, has_fired=rng.random() < 0.2))

        if rng.random() < trouble / 8:
            host.state = HostState(error="connection refused")
        hosts.append(HostError(name, "no route") if rng.random() < trouble / 8 else host)
    return hosts


def true_states(hosts):
    return {
        (name, row["name"]): "PAUSED" if row["paused"] else row["state"]
        for name, host in zip(HOSTS, hosts, strict=True)
        if not isinstance(host, HostError)
        for row in host.processes
    }


def check_processes(screen, is_every_host_up):
    idle = {key: state for key, state in screen.processes.items() if state != "RUNNING"}
    claim = re.search(r"All (\d+) processes are running|all programs are ready", screen.text)
    assert bool(claim) == (is_every_host_up and not idle)
    if claim and claim[1]:
        assert int(claim[1]) == len(screen.processes)

    for host, count in re.findall(r"(h\d): (\d+) running", screen.text):
        states = [state for (name, _), state in screen.processes.items() if name == host]
        assert int(count) == states.count("RUNNING")
    for host, notes in re.findall(r"(h\d) [\d.]+: (.*?)(?= h\d| from| cluster)", screen.text):
        for program in re.findall(r"(\S+) running", notes):
            assert screen.processes[host, program] == "RUNNING"
    for (_, program), state in idle.items():
        assert f"{program} {state}" in screen.text
    assert "status --all" not in screen.text


def check_workers(screen, is_every_host_up):
    states = {state for (_, name), state in screen.processes.items() if name.startswith("worker")}
    is_idle = is_every_host_up and not states & {"RUNNING", "STARTING"}
    assert ("No worker is running" in screen.text) == is_idle

    named = re.findall(r"(h\d worker-\d) is a straggler, at (\d+)%", screen.text)
    speeds = {name: speed for name, (speed, _) in screen.workers.items()}
    named_speeds = [speeds.pop(name) for name, _ in named]
    assert named_speeds == sorted(named_speeds)
    for speed, (_, percent) in zip(named_speeds, named, strict=True):
        assert speed < min(speeds.values())
        assert speed / max(speeds.values()) - 0.01 <= int(percent) / 100 < 1


def check_replicas(screen):
    most_splits = max((splits for splits, _ in screen.replicas.values()), default=0)
    behind = {host: missing for host, (_, missing) in screen.replicas.items() if missing}
    assert all(splits + missing == most_splits for splits, missing in screen.replicas.values())
    if screen.replicas:
        assert f" {most_splits} of 100 splits applied" in screen.text

    says_equal = re.search("replicas (converged|in sync|keeping up)", screen.text)
    assert bool(says_equal) == (len(screen.replicas) == len(HOSTS) and not behind)
    assert not (behind and "hold the same" in screen.text)

    said = {}
    pattern = r"((?:h\d, )*(?:h\d and )?h\d) (?:is|are each) missing (\d+) split"
    for hosts, count in re.findall(pattern, screen.text):
        said |= dict.fromkeys(re.findall(r"h\d", hosts), int(count))
    assert said == behind
    assert not ("network is connected" in screen.text and "blocked or very slow" in screen.text)


@pytest.mark.parametrize("is_counting", [True, False])
def test_no_sentence_contradicts_its_table(is_counting):
    programs = ["driver", "redis", "worker-0", "worker-1"] if is_counting else ["node", "proxy"]
    levels = set()
    for seed in range(300):
        hosts = random_hosts(random.Random(seed), programs)
        status = status_of(*hosts, inventory=INVENTORY if is_counting else ONLY_PROGRAMS)
        screen = read_screen(status)
        print(f"seed {seed}: {screen.text}")

        assert screen.processes == true_states(hosts)
        is_every_host_up = not any(isinstance(host, HostError) for host in hosts)
        check_processes(screen, is_every_host_up)
        is_well = is_every_host_up and set(screen.processes.values()) == {"RUNNING"}
        if is_counting:
            check_workers(screen, is_every_host_up)
            check_replicas(screen)
            jobs = [host.state.job for host in hosts if not isinstance(host, HostError)]
            has_failed_split = any(job and job.dead for job in jobs)
            assert (BAD_BYTE in screen.text) == has_failed_split
            is_well &= "replicas in sync" in screen.text and not has_failed_split

        level = health.health(status).level
        assert (level == "good") == is_well
        levels.add(level)
    assert levels >= {"good", "bad"}


def test_the_health_of_a_failed_job_is_bad_and_gives_the_reason():
    hosts = [snapshot(99, processes=[process("worker-0")]) for _ in HOSTS]
    hosts[0].state.job.dead = {"h1/99": {"error": BAD_BYTE}}
    level, text, _ = health.health(status_of(*hosts))
    assert (level, text) == ("bad", "split h1/99 of books failed: not UTF-8")


def test_a_crash_that_has_fired_has_no_time_left_and_does_not_affect_its_worker():
    crash = active_fault("worker-0", "crashed at 'ack'", has_fired=True)
    status = status_of(
        *(snapshot(9, processes=[process("worker-0")], faults=[crash]) for _ in HOSTS)
    )
    assert "s left" not in read_screen(status).text
    assert not any(worker["faults"] for worker in status["workers"])


def test_the_screen_says_that_the_figures_of_a_replaced_host_are_missing():
    hosts = [snapshot(9, processes=[process("worker-0")]) for _ in HOSTS]
    assert "are missing" not in read_screen(status_of(*hosts)).text
    hosts[0].state.job.is_restored = True
    assert "figures from h1 are missing" in read_screen(status_of(*hosts)).text


def test_the_screen_says_if_the_workers_do_not_account_for_a_finished_job():
    hosts = [snapshot(100, processes=[process("worker-0")]) for _ in HOSTS]
    for host in hosts:
        host.state.job.published = True
        host.state.job.outcome = Outcome()
    hosts[0].state.work["worker-0"] = [Work("books", splits=60)]
    assert "cover only 60 of 100 splits" in read_screen(status_of(*hosts)).text
    assert not list(health.missing_figures(status_of(*hosts) | {"solution": 2}))  # it logs no work
    hosts[2].state.work["worker-0"] = [Work("books", splits=40)]
    assert "cover only" not in read_screen(status_of(*hosts)).text
