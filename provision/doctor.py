"""`fab doctor`: check this machine and the hosts, and list leftovers from earlier runs.

Each check yields findings, and every warning or problem comes with a suggested fix. Kernel features
are tested in temporary namespaces rather than inferred from version numbers.
"""

from __future__ import annotations

import os
import pwd
import re
import secrets
import shlex
import subprocess
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import TypedDict

from cgroups.detect import hierarchy
from cgroups.hierarchy import GroupError
from cgroups.processes import all_pids
from faultline_common.reporting.output import sudo_command
from faultline_common.reporting.result import Result, reasons
from provision import own_namespaces
from provision.agent.faults.engine import ActiveFault, ListFaults
from provision.agent.logout import CheckLogout, killed_by
from provision.connect import agent, placement
from provision.connect.contract import ENVIRONMENT, Connector, ConnectorError
from provision.connect.factory import capabilities
from provision.connect.hosts import Hosts, results_or_raise
from provision.host import capability_checks, namespaces, server_commands
from provision.host.facts import (
    REDIS_AT_LEAST,
    Fact,
    Facts,
    dotted,
    integrity_facts,
    machine_facts,
    nearest_existing,
    needed_programs,
    placement_facts,
    version,
)
from provision.host.integrity import DAMAGED
from provision.host.layout import tls_files, user_comment
from provision.host.preconditions import placement_problems
from provision.inventory.schema import DEFAULT_DATA, Host, Inventory
from provision.software import cache, extension, raft
from provision.system_programs import CONDA_REDIS, is_linux, remedy

PYTHON_AT_LEAST = (3, 11, 0)
OK, WARNING, PROBLEM = "ok", "warning", "problem"
FREE_BYTES = 2 << 30  # warn if there is less free space than this
EXPIRY_NOTICE = timedelta(days=90)  # warn if a certificate expires sooner than this
TRY_AGAIN = "Fix the problem and run `fab doctor` again."
UNKNOWN = "cannot tell whether processes survive a logout"
CHECK_LOGIND = "Check `systemctl status systemd-logind dbus`."
NO_SCOPE = (
    "systemd did not provide a separate scope. Set KillUserProcesses=no in"
    " /etc/systemd/logind.conf and restart systemd-logind."
)
#: The maximum number of warnings to show per subject, and of leftovers to list per cluster.
SHOWN = 3
#: Display names for subjects whose names in the JSON output are not self-explanatory.
LABELS = {"packets by chance": "random packet loss", "packets of a user": "per-user packet rules"}

#: Runs a shell command on a machine, and returns its exit code and output. The output is stdout if
#: the command succeeded, and stderr if it failed.
Run = Callable[[str], tuple[int, str]]


@dataclass(frozen=True)
class Finding:
    """The result of one check. `level` is "ok", "warning" or "problem", and `fix` is a hint."""

    level: str
    subject: str
    text: str
    fix: str = ""


class Findings(TypedDict):
    """The result of checking this machine and the hosts."""

    #: The result of each check. Each has a `level` (`ok`, `warning` or `problem`), the `subject`
    #: that was checked, a `text` that says what was found, and a suggested `fix`, which may be
    #: empty. The subjects `version` and `HOST version` have the version of faultline.
    findings: list[dict[str, str]]


@dataclass(frozen=True)
class _Leftover:
    """A leftover namespace, directory or system user."""

    cluster: str
    text: str
    pids: Sequence[int]  # the processes that are using it
    command: str  # the command that removes it


def run(inventory: Inventory) -> Result[Findings]:
    findings = list(examine(inventory))
    problems = {one.subject: one.text for one in findings if one.level == PROBLEM}
    answer = Findings(findings=[asdict(finding) for finding in findings])
    return Result(answer, summary(findings), reasons(problems))


def examine(inventory: Inventory) -> Iterator[Finding]:
    """Check this machine and any remote hosts, and yield the findings."""
    yield Finding(OK, "version", cache.version())
    yield from _python(sys.version_info[:3])
    yield from _compiled_kernel()
    sees_faults = not capabilities(inventory).has_namespace or os.geteuid() == 0
    faults: Iterable[Finding] = _faults(inventory) if sees_faults else ()
    if capabilities(inventory).is_local:
        with ThreadPoolExecutor(1) as pool:  # ask the agents while the other checks run
            listing = pool.submit(list[Finding], faults)
            yield from _this_machine(inventory)
        faults = listing.result()
    else:
        yield from _ssh_hosts(inventory)
    if is_linux():
        yield from _leftovers(inventory)
    yield from faults


def _this_machine(inventory: Inventory) -> Iterator[Finding]:
    """Check that this machine can run local hosts."""
    has_namespace, data = capabilities(inventory).has_namespace, inventory.hosts[0].data
    yield from _root() if has_namespace else _plain_processes(inventory)
    yield from _any_machine(inventory, inventory.cluster.linked_data or data, _run_here)
    yield from _placement(inventory, inventory.hosts[0], _run_here)
    yield from _cgroups()
    for host in inventory.hosts:
        folder = inventory.folder(host)
        certificates = _certificates(folder, _run_here) if inventory.redis.tls else ()
        drift = _drift(inventory, host, _run_here)
        for finding in (_host_version(folder, _run_here), *certificates, *drift):
            yield replace(finding, subject=f"{host.name} {finding.subject}")
    yield from (Finding(WARNING, "logout", *risk) for risk in _local_logout_risks(inventory))
    if has_namespace and os.geteuid() == 0:
        trials, remove = capability_checks.namespace_checks(secrets.token_hex(3))
        try:
            yield from _try((*trials, *capability_checks.PARTITIONS), _run_here)
        finally:
            _run_here(remove)


def _ssh_host(inventory: Inventory, connector: Connector) -> Iterator[Finding]:
    """Check an SSH host, and report any data directories that belong to other clusters."""
    host = connector.host

    def run(command: str) -> tuple[int, str]:
        done = connector.run(command, check=False)
        return done.exit_code, done.stdout if done.exit_code == 0 else done.stderr

    yield Finding(OK, "ssh", "reachable, with root access")
    yield _host_version(inventory.folder(host), run)
    if python := version(run(f"{server_commands.python(inventory)} -V")[1]):
        yield from _python(python)
    yield from _any_machine(inventory, host.data, run)
    yield from _placement(inventory, host, run)
    yield from _drift(inventory, host, run)
    yield from _try((capability_checks.CGROUPS, *capability_checks.PARTITIONS), run)
    yield from _certificates(inventory.folder(host), run)
    if python >= PYTHON_AT_LEAST:
        yield from _ssh_logout_risks(inventory, connector)
    marks = f"find {host.data} -mindepth 3 -maxdepth 3 -name {placement.MARK}"
    others = f"{marks} ! -path '{inventory.cluster_folder(host)}/*' -printf '%h\\n' 2>/dev/null"
    for folder in run(others)[1].split():
        text = f"data directory {folder} belongs to another cluster"
        yield Finding(WARNING, "leftover", text, "Destroy that cluster if it is no longer in use.")


def _ssh_hosts(inventory: Inventory) -> Iterator[Finding]:
    """Check all SSH hosts and yield the findings, prefixed with the host name."""

    def check(host: Host) -> list[Finding]:
        try:
            return list(_ssh_host(inventory, hosts.connector(host)))
        except ConnectorError as error:
            text = str(error).removeprefix(f"{host.name} ").removeprefix(f"{host.name}: ")
            unknown = Finding(WARNING, "version", "unknown", "Fix the SSH connection first.")
            return [Finding(PROBLEM, "ssh", text, TRY_AGAIN), unknown]

    with Hosts(inventory, may_differ=True) as hosts:
        results = results_or_raise(hosts.each(check))
    for name, findings in results.items():
        for finding in findings:
            yield replace(finding, subject=f"{name} {finding.subject}")


def _any_machine(inventory: Inventory, data: str, run: Run) -> Iterator[Finding]:
    """Run the checks that are the same for this machine and for an SSH host."""
    yield from _programs(inventory, run)
    yield from _try(capability_checks.inventory_checks(inventory), run)
    yield from _free_space(data, run)


def _run_here(command: str) -> tuple[int, str]:
    done = subprocess.run(
        ["sh", "-c", command], capture_output=True, text=True, check=False, env=ENVIRONMENT
    )
    return done.returncode, done.stdout if done.returncode == 0 else done.stderr


def _try(trials: Iterable[capability_checks.CapabilityCheck], run: Run) -> Iterator[Finding]:
    for trial in trials:
        code, output = run(trial.command)
        reason = (output.strip().splitlines() or ["no message"])[0]
        level = PROBLEM if trial.needed else WARNING
        text = f"does not work: {reason}"
        yield _finding(code == 0, trial.subject, "works", text, trial.fix, level)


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
        fix = "Start the container with the flags listed in docs/how-to/hosts.md."
    yield _finding(os.geteuid() == 0 and not missing, "root", text, problem, fix)


def _plain_processes(inventory: Inventory) -> Iterator[Finding]:
    reason = inventory.cluster.fallback or placement.namespace_problem()
    text = f"plain processes on {inventory.cluster.subnet}"
    problem = f"{text}, because namespaces are unavailable. {reason}"
    fix = (
        "These hosts have no firewall, so partitions affect only the built-in word count."
        f" {placement.REMEDY}"
    )
    yield _finding(not reason, "hosts", text, problem, fix, WARNING)


def _gather(facts: Iterable[Fact], run: Run) -> Facts:
    values = {}
    for fact in facts:
        _, output = run(f"{{ {fact.command}\n}} 2>/dev/null; true")
        values[fact.name] = fact.parse(output)
    return Facts(**values)


def _placement(inventory: Inventory, host: Host, run: Run) -> Iterator[Finding]:
    """Check that a host can use its data directory and its address."""
    facts = _gather(placement_facts(inventory, host), run)
    for problem in placement_problems(facts, inventory, host):
        yield Finding(PROBLEM, "settings", problem, TRY_AGAIN)
    if facts.lacks_address and host not in inventory.redis_hosts:
        text = f"none of this host's interfaces has the address {host.address}"
        fix = "Programs cannot listen on {address}. Behind NAT, use the host's private address."
        yield Finding(WARNING, "address", text, fix)


def _drift(inventory: Inventory, host: Host, run: Run) -> Iterator[Finding]:
    """Report damage to a host's Python environments, and files that its programs cannot use."""
    facts = _gather(integrity_facts(inventory, host), run)
    fix = "Run `fab provision` to repair it."
    links = f"{inventory.folder(host)}/env {inventory.folder(host)}/etc/*.env"
    for path in run(f"readlink {links}; true")[1].split():
        if facts.environments.get(Path(path).name, DAMAGED) == DAMAGED:
            yield Finding(PROBLEM, "environment", f"{path} has missing or modified files", fix)
    for path in sorted(facts.wrong_trees):
        yield Finding(PROBLEM, "files", f"{path} has files with the wrong owner or mode", fix)


def _programs(inventory: Inventory, run: Run) -> Iterator[Finding]:
    """Check that the required system programs are installed."""
    facts = _gather(machine_facts(inventory), run)
    is_copied = raft.SERVER in server_commands.copied_raft_files(inventory)
    if (inventory.cluster.counting and not is_copied) or facts.server_problems:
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
        text = " ".join(facts.server_problems)
        subject = "python" if text.startswith("[cluster]") else "redis-server"
        yield Finding(PROBLEM, subject, text, TRY_AGAIN)
    elif "redis-server" not in facts.missing:
        text = dotted(facts.redis)
        old = f"{facts.server} is {text}, but 7.0 or later is required"
        yield _finding(facts.redis >= REDIS_AT_LEAST, "redis-server", text, old, CONDA_REDIS)


def _host_version(folder: str, run: Run) -> Finding:
    """Report the version of faultline that is installed in a host's data directory."""
    # Unlike wc.json, the package's metadata is readable without root.
    listing = run(f"echo {folder}/env/lib/python3*/site-packages/faultline-*.dist-info")[1]
    if not (found := re.search(r"faultline-([^/*]+)\.dist-info", listing)):
        return Finding(OK, "version", "not provisioned")
    fix = f"Run `fab provision` to install the controller's version, {cache.version()}."
    return _finding(found[1] == cache.version(), "version", found[1], found[1], fix, WARNING)


def _python(python: tuple[int, ...]) -> Iterator[Finding]:
    text, fix = dotted(python), "Use Python 3.11 or later."
    yield _finding(python >= PYTHON_AT_LEAST, "python", text, text, fix)


def _compiled_kernel() -> Iterator[Finding]:
    try:
        extension.build()
        yield Finding(OK, "counting", "C extension built for this platform")
    except (extension.CannotBuild, OSError) as error:
        text = f"Hosts will count words in pure Python, which is slower. {error}"
        yield Finding(WARNING, "counting", text, extension.fix())


def _free_space(folder: str, run: Run) -> Iterator[Finding]:
    """Check the free disk space at `folder`, which does not have to exist yet."""
    free = int(run(f'{nearest_existing(folder)}; df --output=avail -B1 "$p" | tail -n 1')[1])
    text = f"{free / (1 << 30):.1f} GiB free in {folder}"
    fix = "Free up some space for Redis checkpoints and logs."
    yield _finding(free >= FREE_BYTES, "disk", text, text, fix, WARNING)


def _certificates(folder: str, run: Run) -> Iterator[Finding]:
    """Check a host's certificates, if it has any. Its clients use the same one as its servers."""
    paths = tls_files(folder)
    if run(f"[ -e {paths['ca']} ] || [ -e {paths['certificate']} ]")[0] != 0:
        return
    from provision.host.secrets import certificates  # noqa: PLC0415 - slow to import

    now = datetime.fromtimestamp(int(run("date +%s")[1]), UTC)  # the host goes by its own clock
    pems = {name: run(f"cat {paths[name]}")[1].encode() for name in ("ca", "certificate")}
    fix = "Run `fab provision` to renew it."
    for name, subject in (("ca", "CA certificate"), ("certificate", "host certificate")):
        if not (certificate := certificates.read(pems[name], pems["ca"])):
            text = f"{paths[name]} is missing, damaged or not signed by the cluster's CA"
            yield Finding(PROBLEM, subject, text, fix)
        elif certificate.expires < now:
            yield Finding(PROBLEM, subject, f"expired on {certificate.expires:%Y-%m-%d}", fix)
        else:
            text = f"expires on {certificate.expires:%Y-%m-%d}"
            lasts = certificate.expires > now + EXPIRY_NOTICE
            yield _finding(lasts, subject, text, text, fix, WARNING)


def _cgroups() -> Iterator[Finding]:
    try:
        tree = hierarchy()
        if os.geteuid() == 0:
            tree.self_test(f"doctor-{secrets.token_hex(3)}")
        without = "no writable cpu controller, so slow-worker uses signals"
        text = f"v{tree.version}, with the cpu controller" if tree.version else without
        yield Finding(OK, "cgroups", text)
    except GroupError as error:
        yield Finding(
            WARNING, "cgroups", str(error), "`fab slow-worker` will not work until this is fixed."
        )


def _leftovers(inventory: Inventory) -> Iterator[Finding]:
    """Report local resources that belong to other clusters or to this cluster's former hosts.

    They may still be in use, so we only suggest cleanup commands and never run them. Each warning
    describes either a stopped cluster or the orphaned resources of this cluster.
    """
    by_cluster: dict[str, list[_Leftover]] = {}
    for item in _find_leftovers(inventory):
        by_cluster.setdefault(item.cluster, []).append(item)
    own = by_cluster.pop(inventory.cluster.name, [])
    running = sorted(name for name, items in by_cluster.items() if any(i.pids for i in items))
    stopped = sorted(by_cluster.keys() - running)
    if running:
        yield Finding(OK, "other clusters", f"{', '.join(running)}: running and possibly in use")
    if own:
        text = f"part of this cluster, but not in its inventory: {_summarize(own)}"
        by_hand = "" if any(item.pids for item in own) else f" {_by_hand(own)}"
        yield Finding(WARNING, "leftover", text, f"Run `fab destroy --orphans`.{by_hand}")
    for name in stopped:
        text = f"cluster {name} is not running, but still has {_summarize(by_cluster[name])}"
        fix = "If it is no longer needed, run `fab destroy --inventory FILE` with its inventory."
        yield Finding(WARNING, "leftover", text, f"{fix} {_by_hand(by_cluster[name])}")
    if not (own or stopped):
        yield Finding(OK, "leftovers", "none")


def _summarize(items: Sequence[_Leftover]) -> str:
    more = len(items) - SHOWN
    texts = [item.text for item in items[:SHOWN]]
    return ", ".join(texts) + (f", and {more} more" if more > 0 else "")


def _by_hand(items: Sequence[_Leftover]) -> str:
    return f"To clean up by hand: {'; '.join(item.command for item in items)}"


def _find_leftovers(inventory: Inventory) -> Iterator[_Leftover]:
    """Find namespaces, data directories and users that are not in the inventory."""
    hosts, processes = {host.name for host in inventory.hosts}, _processes()
    expected = {inventory.switch_namespace, *map(inventory.namespace, inventory.hosts)}
    for name in namespaces.existing() if os.geteuid() == 0 else ():
        if name not in expected:
            owner = name.rpartition("-")[0].removeprefix("fl-")
            yield _Leftover(
                owner, f"namespace {name}", namespaces.pids([name]), f"ip netns del {name}"
            )
    data = inventory.hosts[0].data if capabilities(inventory).is_local else DEFAULT_DATA
    data = inventory.cluster.linked_data or data
    # Provisioning marks each <data>/<cluster>/<host> directory as its own.
    for folder in sorted(mark.parent for mark in Path(data).glob(f"*/*/{placement.MARK}")):
        owner = folder.parent.name
        if owner != inventory.cluster.name or folder.name not in hosts:
            pids = [pid for pid, _, cwd in processes if f"{cwd}/".startswith(f"{folder}/")]
            unmount = f"umount {folder}/disk; " if os.path.ismount(folder / "disk") else ""
            command = f"{unmount}rm -r {shlex.quote(str(folder))}"
            yield _Leftover(owner, f"data directory {folder}", pids, command)
    comment = user_comment("")
    # Single-user clusters create no system users and cannot see other users' processes.
    for user in pwd.getpwall() if inventory.redis_user != "root" else ():
        owner = user.pw_gecos.removeprefix(comment)
        if user.pw_gecos.startswith(comment) and owner != inventory.cluster.name:
            pids = [pid for pid, uid, _ in processes if uid == user.pw_uid]
            yield _Leftover(owner, f"user {user.pw_name}", pids, f"userdel {user.pw_name}")


def _processes() -> list[tuple[int, int, str]]:
    """Return the PID, UID and working directory of each process."""
    found = []
    for pid in all_pids():
        with suppress(OSError):  # the process exited
            user, directory = os.stat(f"/proc/{pid}").st_uid, ""
            with suppress(PermissionError):  # the process belongs to another user
                directory = os.readlink(f"/proc/{pid}/cwd")
            found.append((pid, user, directory))
    return found


def _faults(inventory: Inventory) -> Iterator[Finding]:
    """Report active faults, faults whose timer has died, and hosts that cannot be checked."""

    def check(host: Host) -> list[Finding]:
        try:
            # A reboot removes a host's namespace, but not its fault records.
            with agent.ignore_unprovisioned():
                return [_fault(host, one) for one in hosts.call(host, ListFaults(), outside=True)]
        except ConnectorError as error:
            text = f"cannot check {host.name}: {str(error).removeprefix(f'{host.name}: ')}"
            return [Finding(WARNING, "faults", text, TRY_AGAIN)]
        return []

    with Hosts(inventory, may_differ=True) as hosts:
        findings = [one for found in results_or_raise(hosts.each(check)).values() for one in found]
        if mismatch := hosts.mismatch():
            fix = "Most commands will stop until the inventory and the hosts agree."
            findings.append(Finding(WARNING, "inventory", mismatch, fix))
    yield from findings or [Finding(OK, "faults", "none active")]


def _fault(host: Host, fault: ActiveFault) -> Finding:
    text = f"{fault['target']} on {host.name}: {fault['text']}"
    heal = f"`fab heal --only {fault['id']}`"
    if fault["stale"]:
        text = f"{text} (will not expire, because its timer is gone)"
        return Finding(PROBLEM, "fault", text, f"Run `fab provision` or {heal} to heal it.")
    text = f"{text}, {fault['seconds_left']:.0f} s left ({fault['id']})"
    return Finding(WARNING, "fault", text, f"It heals automatically. Run {heal} to end it now.")


def _local_logout_risks(inventory: Inventory) -> Iterator[tuple[str, str]]:
    """Yield a warning and its fix if a logout would kill the local hosts."""
    is_rootless = own_namespaces.is_only_user()
    try:
        hosts = [CheckLogout().run(inventory.folder(host)) for host in inventory.hosts]
        loses_holder = is_rootless and killed_by(1)
    except OSError as error:
        yield f"{UNKNOWN}: {error}", CHECK_LOGIND
        return
    if user := hosts[0]["user"]:
        fix = f"Run `sudo loginctl enable-linger {user}`, and then `fab doctor` again."
        if os.geteuid() == 0 and not is_rootless:
            fix = NO_SCOPE
        elif hosts[0]["lingers"]:
            fix = f"{NO_SCOPE} On Debian and Ubuntu, a user's scopes require dbus-user-session."
        yield f"the cluster will be killed when {user} logs out", fix
    elif loses_holder:
        holder = (own_namespaces.folder() / "holder").read_text().strip()
        yield (
            "your clusters will be killed with the login session that started the first one",
            f"Run `kill -KILL {holder}` to stop them all, and `fab provision` to restart each.",
        )
    elif pids := " ".join(str(host["supervisord"]) for host in hosts if host["supervisord"]):
        yield (
            "the cluster will be killed with the login session that started it",
            f"Run `fab exec 'kill {pids}'` to stop it, and `fab provision` to restart it.",
        )


def _ssh_logout_risks(inventory: Inventory, connector: Connector) -> Iterator[Finding]:
    """Yield a warning if the end of an SSH session would kill a fault's timer."""
    folder, python = inventory.folder(connector.host), server_commands.python(inventory)
    try:
        if agent.call(connector, folder, CheckLogout(), python=python)["user"]:
            text = "faults may not expire, because their timers die with the SSH session"
            yield Finding(WARNING, "logout", text, NO_SCOPE)
    except agent.AgentError as error:
        yield Finding(WARNING, "logout", f"{UNKNOWN}: {error.reason}", CHECK_LOGIND)


def summary(findings: Sequence[Finding]) -> Iterator[str]:
    """Yield the lines to print: versions, problems, warnings and then passed checks."""
    versions = [finding for finding in findings if finding.subject.split()[-1] == "version"]
    if versions:
        names = (f"{f.subject.removesuffix('version') or 'controller '}{f.text}" for f in versions)
        yield f"{'version':8} {', '.join(names)}"
    for level in (PROBLEM, WARNING):
        found = [finding for finding in findings if finding.level == level]
        for subject in dict.fromkeys(finding.subject for finding in found):
            of_subject = [finding for finding in found if finding.subject == subject]
            shown = of_subject[:SHOWN] if level == WARNING else of_subject
            for finding in shown:
                yield f"{level:8} {_label(subject)}: {finding.text}"
                yield f"{'':8}   -> {finding.fix}"
            if more := len(of_subject) - len(shown):
                yield f"{'':8} and {more} more (see `fab doctor --json`)"
    good = [finding for finding in findings if finding.level == OK and finding not in versions]
    names = (_label(f.subject) + ("" if f.text == "works" else f" ({f.text})") for f in good)
    yield f"{OK:8} {', '.join(names)}"


def _label(subject: str) -> str:
    for name, label in LABELS.items():
        subject = subject.replace(name, label)  # the subject may start with a host name
    return subject
