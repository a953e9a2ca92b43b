"""Compare `fab provision` with Ansible and pyinfra on SSH hosts.

In each run, a system gets blank hosts and goes through all the steps. The peers copy the files
that faultline generated in its first run.
"""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from bench.harness import REPOSITORY, Bench, cluster
from bench.suite import host_state
from bench.suite.cases import INVALID, OURS, Goal, Row, Table, add_result
from bench.suite.corpora import ZIPF, Corpus
from bench.suite.plan import Plan
from bench.suite.ssh_hosts import SshHosts, ssh_hosts
from bench.suite.systems import PEERS, PROVISIONERS, RunResult, time_command
from provision.agent.programs import supervisord
from provision.host.layout import program_names
from provision.inventory.schema import Inventory

ANSIBLE = PROVISIONERS["ansible"].title
PYINFRA = PROVISIONERS["pyinfra"].title
HOSTS = 3
#: The size of the cluster in the many-hosts section, which only measures faultline.
MANY_HOSTS = 12
#: The size of each input file of the job that checks a cluster.
FILE_BYTES = 20_000
#: The interpreter that the SSH hosts find.
SYSTEM_PYTHON = "/usr/bin/python3"


@dataclass(frozen=True)
class Step:
    """One provisioning of the hosts.

    ``value`` is the value of the one setting that differs between the steps. ``goal`` is the
    speedup over pyinfra that we aim for, if there is one.
    """

    title: str
    value: int
    goal: float = 0


STEPS = (
    Step("first run", value=2, goal=2.5),
    Step("nothing to change", value=2, goal=5),
    Step("`per_host` from 2 to 3", value=3, goal=5),
)
Provision = Callable[[SshHosts, Step], RunResult]


@dataclass(frozen=True)
class System:
    """A tool that provisions hosts. ``checkout`` has the `fab` that runs a job on them."""

    title: str
    provision: Provision
    runs: int
    checkout: Path = REPOSITORY


#: Times one step of a system, and checks its effect on the hosts.
RunStep = Callable[[System, SshHosts, Step], RunResult]


def provisioning(plan: Plan) -> list[Table]:
    systems = [*checkouts(plan), *peers(plan, _run_pyinfra, _run_ansible)]
    tables = measure(plan, HOSTS, systems, STEPS, _cluster_step(plan, HOSTS))
    add_goals(plan, "provisioning", STEPS, tables)
    return tables


def many_hosts(plan: Plan) -> list[Table]:
    plan.runs = min(plan.runs, plan.slow_runs)
    return measure(plan, MANY_HOSTS, checkouts(plan), STEPS, _cluster_step(plan, MANY_HOSTS))


def add_goals(plan: Plan, section: str, steps: Sequence[Step], tables: list[Table]) -> None:
    for step, table in zip(steps, tables, strict=True):
        if step.goal:
            title = f"{section}, {step.title}: speed"
            ours = table.seconds(OURS)
            plan.goals.append(Goal(title, ours, PYINFRA, table.seconds(PYINFRA), step.goal))


def _fill_caches(checkout: Path) -> None:
    """Download and build what the hosts need, because their network has no package index."""
    with cluster(1, folder=checkout, python=SYSTEM_PYTHON):
        pass


def checkouts(plan: Plan) -> list[System]:
    return [
        System(f"{prefix}{OURS}", partial(_run_fab, checkout), plan.runs, checkout)
        for prefix, checkout in plan.checkouts.items()
    ]


def peers(plan: Plan, pyinfra: Provision, ansible: Provision) -> list[System]:
    systems = {
        "pyinfra": System(PYINFRA, pyinfra, plan.runs),
        "ansible": System(ANSIBLE, ansible, plan.slow_runs),
    }
    return [system for name, system in systems.items() if name in plan.peers]


def measure(
    plan: Plan, number: int, systems: list[System], steps: Sequence[Step], run_step: RunStep
) -> list[Table]:
    """Let the systems take turns on ``number`` hosts, and return a table for each step."""
    plan.slow_seconds = 0  # each system has a fixed number of runs
    rows = {system: [Row(system.title, at=0, size=0, files=0) for _ in steps] for system in systems}
    titles = [f"{step.title}, {number} hosts" for step in steps]
    with ssh_hosts(number) as hosts:
        for checkout in plan.checkouts.values():
            _fill_caches(checkout)
        for run in range(1, plan.runs + 1):
            for system in systems:
                if run > system.runs or any(row.error for row in rows[system]):
                    continue
                results = _run_steps(system, hosts, steps, run_step)
                for title, row, result in zip(titles, rows[system], results, strict=True):
                    add_result(row, result)
                    outcome = result.error or f"{result.seconds:.2f} s"
                    plan.say(f"  {title} (run {run}), {system.title}: {outcome}")
    return [
        Table(title, [rows[system][index] for system in systems], base=OURS)
        for index, title in enumerate(titles)
    ]


def _run_steps(
    system: System, hosts: SshHosts, steps: Sequence[Step], run_step: RunStep
) -> list[RunResult]:
    """Time each step, starting from blank hosts."""
    results: list[RunResult] = []
    with hosts.running():
        for step in steps:
            if results and results[-1].error:
                results.append(RunResult(error="An earlier step failed."))
            else:
                results.append(run_step(system, hosts, step))
    return results


def _cluster_step(plan: Plan, number: int) -> RunStep:
    return partial(_run_step, text=plan.corpus(number, FILE_BYTES, ZIPF, words=1000))


def _run_step(system: System, hosts: SshHosts, step: Step, text: Corpus) -> RunResult:
    is_peer = system.title in (ANSIBLE, PYINFRA)
    if is_peer and not _record_of(hosts, step).exists():
        return RunResult(error="There are no files to copy, because faultline failed.")

    inventory = hosts.write_inventory(step.value)
    result = system.provision(hosts, step)
    if result.error:
        return result

    if system.title == OURS and not _record_of(hosts, step).exists():
        host_state.record(hosts, inventory, _record_of(hosts, step))
    result.error = next(_missing_programs(hosts, inventory), "")
    result.error = result.error or _job_error(system.checkout, hosts, text)
    return result


def _record_of(hosts: SshHosts, step: Step) -> Path:
    """Return the directory with the files that faultline generated for a step."""
    return hosts.folder / f"per-host-{step.value}"


def _run_fab(checkout: Path, hosts: SshHosts, _step: Step) -> RunResult:
    return _fab(checkout, hosts, "provision")[0]


def _run_pyinfra(hosts: SshHosts, step: Step) -> RunResult:
    return time_pyinfra(hosts, _record_of(hosts, step) / "hosts.json", "pyinfra_deploy.py")


def _run_ansible(hosts: SshHosts, step: Step) -> RunResult:
    return time_ansible(hosts, _record_of(hosts, step) / "hosts.json", "ansible_playbook.yml")


def time_pyinfra(hosts: SshHosts, inventory: Path, deploy: str) -> RunResult:
    # --yes also skips the preview of the changes, which would gather every fact twice.
    command = hosts.on_network("pyinfra", "--yes", "pyinfra_inventory.py", deploy)
    environment = {**os.environ, "HOSTS_JSON": str(inventory)}
    return time_command(command, cwd=PEERS, env=environment)[0]


def time_ansible(hosts: SshHosts, inventory: Path, playbook: str) -> RunResult:
    command = hosts.on_network("ansible-playbook", "-i", str(inventory), playbook)
    environment = {
        **os.environ,
        "ANSIBLE_HOME": str(hosts.folder / "ansible"),
        "ANSIBLE_SSH_CONTROL_PATH_DIR": str(hosts.folder / "ansible"),
        "ANSIBLE_DISPLAY_FAILED_STDERR": "true",
    }
    return time_command(command, cwd=PEERS, env=environment, stdin=subprocess.DEVNULL)[0]


def _fab(checkout: Path, hosts: SshHosts, *words: str) -> tuple[RunResult, str]:
    bench = Bench(hosts.inventory_file, checkout)
    return time_command(hosts.on_network(*bench.command(*words)), **bench.popen_options)


def _missing_programs(hosts: SshHosts, inventory: Inventory) -> Iterator[str]:
    """Yield an error for each program that has no process. A job would not notice a lost worker."""
    for host in inventory.hosts:
        programs = supervisord.programs(str(hosts.path(host, inventory.folder(host))))
        running = [supervisord.full_name(program) for program in programs if program["pid"]]
        for name in program_names(inventory, host):
            if name not in running:
                yield f"{name} is not running on {host.name}."


def _job_error(checkout: Path, hosts: SshHosts, text: Corpus) -> str:
    """Run a job and verify it. Return an error message, or "" if its counts are correct."""
    result, _ = _fab(checkout, hosts, "start-job", "--input", text.pattern, "verify")
    if not result.error:
        return ""

    _, output = _fab(checkout, hosts, "verify", "--json")
    is_invalid = json.loads(output or "{}").get("verdict") == "invalid"
    return INVALID if is_invalid else result.error
