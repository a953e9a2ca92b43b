"""`fab doctor`: check this machine and the hosts, and list what earlier runs left on them.

A check yields findings; one that is not ok says how to correct it. Kernel features are tested in
scratch namespaces, which are removed again, and not derived from version numbers.
"""

from __future__ import annotations

import os
import secrets
import subprocess
import sys
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace

from cgroups.detect import hierarchy
from cgroups.hierarchy import GroupError
from provision import own_namespaces
from provision.agent.faults.engine import ActiveFault, ListFaults
from provision.build import extension
from provision.connect import agent, placement
from provision.connect.contract import ENVIRONMENT, Connector, ConnectorError
from provision.connect.factory import abilities
from provision.connect.hosts import Hosts
from provision.doctor.leftovers import leftovers
from provision.doctor.trials import (
    CGROUPS,
    PARTITIONS,
    CapabilityCheck,
    disk_trials,
    namespaces,
    raft_trials,
)
from provision.host import server_commands
from provision.host.gathering.fact_commands import machine_facts, needed_programs
from provision.host.gathering.facts import Facts, version
from provision.host.site import REDIS_AT_LEAST, dotted
from provision.inventory.model import Host, Inventory
from provision.reporting.output import sudo_command
from provision.system_programs import CONDA_REDIS, is_linux, remedy

PYTHON_AT_LEAST = (3, 11, 0)
OK, WARNING, PROBLEM = "ok", "warning", "problem"
FREE_BYTES = 2 << 30  # below this much free space doctor warns
HOST_SECONDS = 60
TRY_AGAIN = "Fix the problem and run `fab doctor` again."


@dataclass(frozen=True)
class Finding:
    """`level` is ok, warning or problem; `fix` says what to do about the latter two."""

    level: str
    subject: str
    text: str
    fix: str = ""


def examine(inventory: Inventory) -> Iterator[Finding]:
    """Yield all findings about this machine, and about the hosts if these are other machines."""
    yield from _python(sys.version_info[:3])
    yield from _compiled_kernel()
    sees_faults = not abilities(inventory).has_namespace or os.geteuid() == 0
    faults: Iterable[Finding] = _faults(inventory) if sees_faults else ()
    if abilities(inventory).is_local:
        with ThreadPoolExecutor(1) as pool:  # ask the agents while the other checks run
            listing = pool.submit(list[Finding], faults)
            yield from _this_machine(inventory)
        faults = listing.result()
    else:
        yield from _on_hosts(inventory, _host)
    if is_linux():
        yield from _leftovers(inventory)
    yield from faults


def _this_machine(inventory: Inventory) -> Iterator[Finding]:
    """Yield findings about what this machine needs for its hosts."""
    has_namespace, data = abilities(inventory).has_namespace, inventory.hosts[0].data
    yield from _root() if has_namespace else _plain_processes(inventory)
    yield from _programs(inventory, _run_here)
    yield from _try((*raft_trials(inventory), *disk_trials(inventory)), _run_here)
    yield from _disk(_run_here(_space(data))[1], data)
    yield from _cgroups()
    if has_namespace and os.geteuid() == 0:
        trials, remove = namespaces(secrets.token_hex(3))
        try:
            yield from _try((*trials, *PARTITIONS), _run_here)
        finally:
            _run_here(remove)


def _host(inventory: Inventory, connector: Connector) -> list[Finding]:
    """Return findings about a host behind SSH, and about other clusters' folders on it."""
    host = connector.host

    def run(command: str) -> tuple[int, str]:
        done = connector.run(command, check=False, timeout=HOST_SECONDS)
        return done.exit_code, done.stdout if done.exit_code == 0 else done.stderr

    findings = [Finding(OK, "ssh", "reachable, with root access")]
    if python := version(run(f"{server_commands.python(inventory)} -V")[1]):
        findings += _python(python)
    findings += _programs(inventory, run)
    findings += _try((*raft_trials(inventory), *disk_trials(inventory)), run)
    findings += _disk(run(_space(host.data))[1], host.data)
    findings += _try((CGROUPS, *PARTITIONS), run)
    others = f"find {host.data} -mindepth 2 -maxdepth 2 -type d ! -name env"
    _, folders = run(f"{others} ! -path '{inventory.cluster_folder(host)}/*' 2>/dev/null")
    fix = "Destroy that cluster if it is no longer in use."
    for folder in folders.split():
        text = f"data directory {folder} belongs to another cluster"
        findings.append(Finding(WARNING, "leftover", text, fix))
    return findings


def _on_hosts(
    inventory: Inventory, examination: Callable[[Inventory, Connector], list[Finding]]
) -> Iterator[Finding]:
    """Yield the findings of all hosts, with the hosts' names.

    A host that does not answer is a finding too.
    """
    with Hosts(inventory) as hosts:
        results = hosts.each(lambda host: examination(inventory, hosts.connector(host)))
    for name, result in results.items():
        if isinstance(result, ConnectorError):
            text = str(result).removeprefix(f"{name} ").removeprefix(f"{name}: ")
            yield Finding(PROBLEM, f"{name} ssh", text, TRY_AGAIN)
        elif isinstance(result, Exception):
            raise result
        else:
            for finding in result:
                yield replace(finding, subject=f"{name} {finding.subject}")


def _run_here(command: str) -> tuple[int, str]:
    """Run a shell command; return its exit code, and its output, or standard error if it failed."""
    done = subprocess.run(
        ["sh", "-c", command], capture_output=True, text=True, check=False, env=ENVIRONMENT
    )
    return done.returncode, done.stdout if done.returncode == 0 else done.stderr


def _try(
    trials: Iterable[CapabilityCheck], run: Callable[[str], tuple[int, str]]
) -> Iterator[Finding]:
    for trial in trials:
        code, output = run(trial.command)
        reason = (output.strip().splitlines() or ["no message"])[0]
        level = PROBLEM if trial.needed else WARNING
        text = f"does not work: {reason}"
        yield _finding(code == 0, trial.subject, "works", text, trial.fix, level)


def _space(folder: str) -> str:
    """Return a shell command that prints the free bytes for a folder, which may not exist yet."""
    return (
        f"p={folder}; until [ -e $p ]; do p=$(dirname $p); done;"
        " df --output=avail -B1 $p | tail -n 1"
    )


def _finding(
    ok: bool, subject: str, text: str, problem: str, fix: str, level: str = PROBLEM
) -> Finding:
    return Finding(OK, subject, text) if ok else Finding(level, subject, problem, fix)


def _root() -> Iterator[Finding]:
    problem = "not running as root, and cannot create a user namespace"
    fix = (
        f'{own_namespaces.remedy()} Alternatively, set connection = "auto", or run'
        f" `{sudo_command()}`."
    )
    text = "in a user namespace" if own_namespaces.is_only_user() else "running as root"
    missing = placement.missing_capabilities()
    if os.geteuid() == 0 and missing:
        problem = f"missing capabilities ({', '.join(missing)})"
        fix = "Start the container with the flags listed in docs/hosts.md."
    yield _finding(os.geteuid() == 0 and not missing, "root", text, problem, fix)


def _plain_processes(inventory: Inventory) -> Iterator[Finding]:
    reason = inventory.cluster.fallback or placement.obstacle()
    text = f"plain processes on {inventory.cluster.subnet}"
    problem = f"{text}, because namespaces are unavailable. {reason}"
    fix = f"Without a firewall, only the word count can be partitioned. {placement.REMEDY}"
    yield _finding(not reason, "hosts", text, problem, fix, WARNING)


def _programs(inventory: Inventory, run: Callable[[str], tuple[int, str]]) -> Iterator[Finding]:
    """Yield findings about the programs that a host needs, except a Python that is there."""
    gathered = {fact.name: fact.parse(run(fact.command)[1]) for fact in machine_facts(inventory)}
    facts = Facts(**gathered)
    if inventory.cluster.counting or facts.server_problems:
        yield from _redis(facts)
    for name in needed_programs(inventory):
        if name in facts.missing and facts.may_install:
            yield Finding(OK, name, "will be installed by `fab provision`")
        elif name in facts.missing:
            yield Finding(PROBLEM, name, "not installed", remedy(facts.package_manager, [name]))
        elif name != "redis-server" and "python" not in name:
            yield Finding(OK, name, "works")


def _redis(facts: Facts) -> Iterator[Finding]:
    if facts.server_problems:
        text, fix = " ".join(facts.server_problems), TRY_AGAIN
        yield Finding(
            PROBLEM, "python" if text.startswith("[cluster]") else "redis-server", text, fix
        )
    elif "redis-server" not in facts.missing:
        text = dotted(facts.redis)
        old = f"{facts.server} is {text}, but 7.0 or later is required"
        yield _finding(facts.redis >= REDIS_AT_LEAST, "redis-server", text, old, CONDA_REDIS)


def _python(python: tuple[int, ...]) -> Iterator[Finding]:
    text, fix = dotted(python), "Use Python 3.11 or later."
    yield _finding(python >= PYTHON_AT_LEAST, "python", text, text, fix)


def _compiled_kernel() -> Iterator[Finding]:
    try:
        extension.build()
        yield Finding(OK, "counting", "C extension built for this platform")
    except (extension.CannotBuild, OSError) as error:
        text = f"Hosts will count in pure Python, which is slower. {error}"
        yield Finding(WARNING, "counting", text, extension.fix())


def _disk(available: str, folder: str) -> Iterator[Finding]:
    free = int(available)
    text = f"{free / (1 << 30):.1f} GB free in {folder}"
    fix = "Free up some space for Redis checkpoints and logs."
    yield _finding(free >= FREE_BYTES, "disk", text, text, fix, WARNING)


def _cgroups() -> Iterator[Finding]:
    try:
        tree = hierarchy()
        if os.geteuid() == 0:
            tree.self_test(f"doctor-{secrets.token_hex(3)}")
        without = "no writable cpu controller, so slow-worker uses signals"
        text = f"v{tree.version}, with the cpu controller" if tree.version else without
        yield Finding(OK, "cgroups", text)
    except GroupError as error:
        yield Finding(WARNING, "cgroups", str(error), "Fix this before using `fab slow-worker`.")


def _leftovers(inventory: Inventory) -> Iterator[Finding]:
    """Yield what other clusters, or earlier versions of this one, have on this machine."""
    running, found = leftovers(inventory)
    if running:
        text = f"{', '.join(running)}: running and possibly in use"
        yield Finding(OK, "other clusters", text)
    findings = [Finding(WARNING, "leftover", each.text, each.fix) for each in found]
    yield from findings or [Finding(OK, "leftovers", "none")]


def _faults(inventory: Inventory) -> Iterator[Finding]:
    """Yield the faults in force, stale ones, whose timer is gone, and hosts that do not answer."""

    def list_faults(host: Host) -> list[ActiveFault]:
        # A reboot removes the namespace of a host, but not the records of its faults.
        with agent.unless_unprovisioned():
            return hosts.call(host, ListFaults(), outside=True)
        return []

    with Hosts(inventory) as hosts:
        results = hosts.each(list_faults)
    findings = []
    for name, faults in results.items():
        if isinstance(faults, ConnectorError):
            text = f"cannot check {name}: {str(faults).removeprefix(f'{name}: ')}"
            findings.append(Finding(WARNING, "faults", text, TRY_AGAIN))
            continue
        if isinstance(faults, Exception):
            raise faults
        for fault in faults:
            text = f"{fault['target']} on {name} is {fault['text']}"
            if fault["stale"]:
                text = f"{text}, and the timer that would heal it is gone"
                fix = f"Run `fab provision` or `fab heal --only {fault['id']}` to heal it."
                findings.append(Finding(PROBLEM, "fault", text, fix))
            else:
                text = f"{text}, {fault['seconds_left']:.0f} s left ({fault['id']})"
                fix = f"It heals automatically. Run `fab heal --only {fault['id']}` to end it now."
                findings.append(Finding(WARNING, "fault", text, fix))
    yield from findings or [Finding(OK, "faults", "none active")]
