"""`fab doctor`: check this machine and the hosts, and list leftovers from earlier runs.

Each check yields findings, and every warning or problem comes with a suggested fix. Kernel features
are tested in temporary namespaces rather than inferred from version numbers. Most checks use the
shell instead of the agent, because they must also work on a host that has no Python yet.
"""

from __future__ import annotations

import os
import re
import secrets
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, dataclass, replace
from functools import partial
from importlib.util import find_spec
from itertools import chain
from statistics import median_high, median_low
from typing import TypedDict

from cgroups.detect import hierarchy
from cgroups.hierarchy import GroupError
from faultline_common.reporting.output import sudo_command
from faultline_common.reporting.result import Result, reasons
from provision import own_namespaces, sandbox_requirements
from provision.agent.environments import FindDamagedEnvironments
from provision.agent.facts import GATHER_SECONDS
from provision.agent.faults.engine import ActiveFault, ListFaults
from provision.agent.logout import CheckLogout, LogoutRisks, killed_by
from provision.clusters import local_leftovers
from provision.clusters.local_leftovers import Leftover
from provision.connect import agent, host_clock, placement
from provision.connect.contract import Connector, ConnectorError, ShellResult
from provision.connect.factory import capabilities
from provision.connect.hosts import Hosts, results_or_raise
from provision.connect.local_connectors import LoopbackConnector
from provision.connect.rosters import OtherVersion
from provision.host.facts import (
    REDIS_AT_LEAST,
    Facts,
    dotted,
    gather_with_shell,
    machine_facts,
    nearest_existing,
    needed_programs,
    placement_facts,
    version,
)
from provision.host.installation.preconditions import placement_problems
from provision.host.layout import tls_files
from provision.host.probes import capability_checks, integrity, server_commands
from provision.inventory.schema import Host, Inventory
from provision.software import cache, extension, raft
from provision.software.extras import install_command
from provision.system_programs import CONDA_REDIS, GET_LINUX, is_linux, remedy

HOST_PYTHON_AT_LEAST = (3, 11, 0)
OK = "ok"
WARNING = "warning"
PROBLEM = "problem"
#: The text of a passed check that has nothing more to say.
WORKS = "works"
GIB = 1 << 30
FREE_BYTES = 2 * GIB  # warn if there is less free space than this
CLOCK_SECONDS = 1.0  # warn if a clock is further than this from the others
SYNCHRONIZE = "Turn on time synchronization there, for example with `timedatectl set-ntp true`."
TRY_AGAIN = "Fix the problem and run `fab doctor` again."
REPAIR = "Run `fab provision` to repair it."
RENEW = "Run `fab provision` to renew it."
#: Here, {address} is shown as it is. It refers to the placeholder in a program's command.
USE_PRIVATE_ADDRESS = (
    "Programs cannot listen on {address}. Behind NAT, use the host's private address."
)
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


@dataclass(frozen=True)
class Finding:
    """The result of one check. `level` is "ok", "warning" or "problem", and `fix` is a hint."""

    level: str
    subject: str
    text: str
    fix: str = ""

    def on_host(self, name: str) -> Finding:
        """Return a copy whose subject starts with the name of a host."""
        return replace(self, subject=f"{name} {self.subject}")


class DoctorReport(TypedDict):
    """The result of checking this machine and the hosts."""

    #: The result of each check. Each has a `level` (`ok`, `warning` or `problem`), the `subject`
    #: that was checked, a `text` that says what was found, and a suggested `fix`, which may be
    #: empty. The subjects `version` and `HOST version` have the version of faultline.
    findings: list[dict[str, str]]


def run(inventory: Inventory) -> Result[DoctorReport]:
    findings = list(examine(inventory))
    problems = {finding.subject: finding.text for finding in findings if finding.level == PROBLEM}
    answer = DoctorReport(findings=[asdict(finding) for finding in findings])
    return Result(answer, summary(findings), reasons(problems))


def examine(inventory: Inventory) -> Iterator[Finding]:
    """Check this machine and any remote hosts, and yield the findings."""
    yield Finding(OK, "version", cache.version())
    yield Finding(OK, "python", dotted(sys.version_info[:3]))
    yield _compiled_kernel()
    yield _grading()

    if capabilities(inventory).is_local:
        with ThreadPoolExecutor(1) as pool:  # ask the agents while the other checks run
            faults = pool.submit(_faults, inventory)
            yield from _this_machine(inventory)
        yield from _leftovers(inventory)
        yield from faults.result()
    else:
        yield from _ssh_hosts(inventory)
        yield from _leftovers(inventory)
        yield from _faults(inventory)


def _this_machine(inventory: Inventory) -> Iterator[Finding]:
    """Check that this machine can run local hosts."""
    has_namespace = capabilities(inventory).has_namespace
    if has_namespace:
        yield _root()
    else:
        yield _plain_processes(inventory)

    connector = LoopbackConnector(inventory.hosts[0])  # local hosts have the same base directory
    yield from _any_machine(inventory, connector)
    yield _cgroups()

    for host in inventory.hosts:
        for finding in _local_host(inventory, host, connector):
            yield finding.on_host(host.name)

    yield from _local_logout_risks(inventory)
    if has_namespace and os.geteuid() == 0:
        yield from _namespace_features(connector)


def _local_host(inventory: Inventory, host: Host, connector: Connector) -> Iterator[Finding]:
    folder = inventory.folder(host)
    yield _host_version(folder, connector)
    if inventory.redis.tls:
        yield from _certificates(folder, connector)
    yield from _damaged_environments(FindDamagedEnvironments().run(folder))
    yield from _unusable_files(inventory, host, connector)


def _namespace_features(connector: Connector) -> Iterator[Finding]:
    """Try what hosts and partitions need from the kernel, in temporary namespaces."""
    checks, cleanup = capability_checks.namespace_checks(secrets.token_hex(3))
    try:
        yield from _try_capabilities((*checks, *capability_checks.PARTITIONS), connector)
    finally:
        _run(connector, cleanup)


def _ssh_hosts(inventory: Inventory) -> Iterator[Finding]:
    """Check all SSH hosts and yield the findings, prefixed with the host name."""
    seconds_ahead: dict[str, float] = {}

    def check(host: Host) -> list[Finding]:
        try:
            connector = cluster.connector(host)
            findings = list(_ssh_host(inventory, connector))
            seconds_ahead[host.name] = host_clock.seconds_ahead(connector)
            return findings
        except ConnectorError as error:
            # The finding names the host already, so remove it from the start of the message.
            reason = str(error).removeprefix(f"{host.name} ").removeprefix(f"{host.name}: ")
            return [
                Finding(PROBLEM, "ssh", reason, TRY_AGAIN),
                Finding(WARNING, "version", "unknown", "Fix the SSH connection first."),
            ]

    with Hosts(inventory, may_differ=True, any_version=True) as cluster:
        findings_by_host = results_or_raise(cluster.each(check))

    for name, findings in findings_by_host.items():
        for finding in findings:
            yield finding.on_host(name)
    if seconds_ahead:
        yield from compare_clocks(seconds_ahead)


def compare_clocks(seconds_ahead: Mapping[str, float]) -> list[Finding]:
    """Warn of each clock that is far from the others, given how far each host's is ahead of ours.

    The median clock counts as right. This machine's clock takes part, and decides a tie.
    """
    offsets = {f"{name} clock": seconds for name, seconds in sorted(seconds_ahead.items())}
    offsets["controller clock"] = 0.0
    usual = min(median_low(offsets.values()), median_high(offsets.values()), key=abs)

    warnings = []
    for subject, offset in offsets.items():
        if abs(offset - usual) > CLOCK_SECONDS:
            direction = "ahead of" if offset > usual else "behind"
            text = f"{abs(offset - usual):,.1f} s {direction} the other machines' clocks"
            warnings.append(Finding(WARNING, subject, text, SYNCHRONIZE))
    return warnings or [Finding(OK, "clocks", "in agreement")]


def _ssh_host(inventory: Inventory, connector: Connector) -> Iterator[Finding]:
    """Check an SSH host. Raises ConnectorError if it cannot be reached."""
    host = connector.host
    folder = inventory.folder(host)

    yield Finding(OK, "ssh", "reachable, with root access")
    yield _host_version(folder, connector)

    python_version = version(_run(connector, f"{server_commands.python(inventory)} -V").stdout)
    if python_version:
        yield _host_python(python_version)

    yield from _any_machine(inventory, connector)
    yield from _unusable_files(inventory, host, connector)
    checks = (capability_checks.CGROUPS, *capability_checks.PARTITIONS)
    yield from _try_capabilities(checks, connector)
    yield from _certificates(folder, connector)
    if python_version >= HOST_PYTHON_AT_LEAST:  # these checks need the agent
        yield from _ssh_environments(inventory, connector)
        yield from _ssh_logout_risks(inventory, connector)
    yield from _folders_of_other_clusters(inventory, connector)


def _folders_of_other_clusters(inventory: Inventory, connector: Connector) -> Iterator[Finding]:
    host = connector.host
    # Provisioning puts a marker file in each <data>/<cluster>/<host> directory.
    find_markers = f"find {host.data} -mindepth 3 -maxdepth 3 -name {placement.MARK}"
    except_ours = f"! -path '{inventory.cluster_folder(host)}/*'"
    listing = _run(connector, f"{find_markers} {except_ours} -printf '%h\\n' 2>/dev/null")

    for folder in listing.stdout.split():
        text = f"data directory {folder} belongs to another cluster"
        yield Finding(WARNING, "leftover", text, "Destroy that cluster if it is no longer in use.")


def _any_machine(inventory: Inventory, connector: Connector) -> Iterator[Finding]:
    """Run the checks that are the same for this machine and for an SSH host."""
    host = connector.host
    wanted_facts = [*machine_facts(inventory), *placement_facts(inventory, host)]
    facts = gather_with_shell(connector, wanted_facts, outside=False)

    yield from _programs(inventory, facts)
    yield from _try_capabilities(capability_checks.inventory_checks(inventory), connector)
    yield _free_space(inventory.cluster.linked_data or host.data, connector)
    yield from _placement(inventory, host, facts)


def _run(connector: Connector, command: str) -> ShellResult:
    return connector.run(command, check=False, timeout=GATHER_SECONDS)


def _try_capabilities(
    checks: Iterable[capability_checks.CapabilityCheck], connector: Connector
) -> Iterator[Finding]:
    """Run the command of each check, and report whether it works."""
    for check in checks:
        done = _run(connector, check.command)
        if done.exit_code == 0:
            yield Finding(OK, check.subject, WORKS)
            continue

        error_lines = done.stderr.strip().splitlines()
        reason = error_lines[0] if error_lines else "no message"
        level = PROBLEM if check.needed else WARNING
        yield Finding(level, check.subject, f"does not work: {reason}", check.fix)


def _root() -> Finding:
    """Check that this process has the privileges to create network namespaces."""
    if os.geteuid() != 0:
        text = "not running as root, and cannot create a user namespace"
        fix = (
            f'{own_namespaces.remedy()} Alternatively, set connection = "auto", or run'
            f" `{sudo_command()}`."
        )
        return Finding(PROBLEM, "root", text, fix)

    if missing := placement.missing_capabilities():
        fix = "Start the container with the flags listed in docs/how-to/hosts.md."
        return Finding(PROBLEM, "root", f"missing capabilities ({', '.join(missing)})", fix)

    text = "in a user namespace" if own_namespaces.is_only_user() else "running as root"
    return Finding(OK, "root", text)


def _plain_processes(inventory: Inventory) -> Finding:
    """Report that the hosts are plain processes. Warn if namespaces are unavailable."""
    text = f"plain processes on {inventory.cluster.subnet}"
    known_reason = inventory.cluster.fallback  # set if namespaces have already been tried
    reason = known_reason or placement.namespace_problem()
    if not reason:
        return Finding(OK, "hosts", text)

    fix = (
        "These hosts have no firewall, so partitions affect only the built-in word count."
        f" {placement.REMEDY}"
    )
    return Finding(WARNING, "hosts", f"{text}, because namespaces are unavailable. {reason}", fix)


def _placement(inventory: Inventory, host: Host, facts: Facts) -> Iterator[Finding]:
    """Check that a host can use its data directory and its address."""
    for problem in placement_problems(facts, inventory, host):
        yield Finding(PROBLEM, "settings", problem, TRY_AGAIN)

    # A missing address only counts as a problem if the host runs Redis. Otherwise, it is a warning.
    if facts.lacks_address and host not in inventory.redis_hosts:
        text = f"none of this host's interfaces has the address {host.address}"
        yield Finding(WARNING, "address", text, USE_PRIVATE_ADDRESS)


def _damaged_environments(paths: Iterable[str]) -> Iterator[Finding]:
    for path in paths:
        yield Finding(PROBLEM, "environment", f"{path} has missing or modified files", REPAIR)


def _ssh_environments(inventory: Inventory, connector: Connector) -> Iterator[Finding]:
    folder = inventory.folder(connector.host)
    python = server_commands.python(inventory)
    try:
        paths = agent.call(connector, folder, FindDamagedEnvironments(), python=python)
    except agent.AgentError as error:
        yield Finding(WARNING, "environment", f"cannot be checked: {error.reason}", TRY_AGAIN)
    else:
        yield from _damaged_environments(paths)


def _unusable_files(inventory: Inventory, host: Host, connector: Connector) -> Iterator[Finding]:
    """Report the directories that have files which the host's programs cannot use."""
    listing = _run(connector, integrity.wrong_trees_script(inventory, host))
    for path in sorted(listing.stdout.split()):
        yield Finding(PROBLEM, "files", f"{path} has files with the wrong owner or mode", REPAIR)


def _programs(inventory: Inventory, facts: Facts) -> Iterator[Finding]:
    """Check that the required system programs are installed."""
    yield from _redis(inventory, facts)

    for name in needed_programs(inventory):
        if name in facts.missing:
            yield _missing_program(name, facts)
        elif name == "redis-server" or "python" in name:
            continue  # other checks report these, with their versions
        else:
            yield Finding(OK, name, WORKS)


def _missing_program(name: str, facts: Facts) -> Finding:
    if facts.may_install:
        return Finding(OK, name, "will be installed by `fab provision`")
    return Finding(PROBLEM, name, "not installed", remedy(facts.package_manager, [name]))


def _redis(inventory: Inventory, facts: Facts) -> Iterator[Finding]:
    """Report the version of Redis, or the problems with the configured Redis or Python."""
    if facts.server_problems:
        text = " ".join(facts.server_problems)
        # Each problem starts with the name of a setting: "[cluster] python" or "[redis] server".
        subject = "python" if text.startswith("[cluster]") else "redis-server"
        yield Finding(PROBLEM, subject, text, TRY_AGAIN)
        return

    if _uses_installed_redis(inventory) and "redis-server" not in facts.missing:
        yield _redis_version(facts)


def _uses_installed_redis(inventory: Inventory) -> bool:
    """Return True if the hosts run a Redis server that is already installed on them."""
    if raft.SERVER in server_commands.copied_raft_files(inventory):
        return False  # the controller supplies the server
    return inventory.cluster.counting


def _redis_version(facts: Facts) -> Finding:
    installed = dotted(facts.redis)
    if facts.redis >= REDIS_AT_LEAST:
        return Finding(OK, "redis-server", installed)
    text = f"{facts.server} is {installed}, but 7.0 or later is required"
    return Finding(PROBLEM, "redis-server", text, CONDA_REDIS)


def _host_version(folder: str, connector: Connector) -> Finding:
    """Report the version of faultline that is installed in a host's data directory."""
    # Unlike wc.json, the package's metadata is readable without root.
    listing = _run(connector, f"echo {folder}/env/lib/python3*/site-packages/faultline-*.dist-info")
    metadata = re.search(r"faultline-(?P<version>[^/*]+)\.dist-info", listing.stdout)
    if not metadata:
        return Finding(OK, "version", "not provisioned")

    installed = metadata["version"]
    if installed == cache.version():
        return Finding(OK, "version", installed)
    fix = f"Run `fab provision` to install the controller's version, {cache.version()}."
    return Finding(WARNING, "version", installed, fix)


def _host_python(python_version: tuple[int, ...]) -> Finding:
    if python_version >= HOST_PYTHON_AT_LEAST:
        return Finding(OK, "python", dotted(python_version))
    return Finding(PROBLEM, "python", dotted(python_version), "Use Python 3.11 or later.")


def _compiled_kernel() -> Finding:
    try:
        extension.build()
    except (extension.CannotBuild, OSError) as error:
        text = f"Hosts will count words in pure Python, which is slower. {error}"
        return Finding(WARNING, "counting", text, extension.fix())
    return Finding(OK, "counting", "C extension built for this platform")


def _free_space(folder: str, connector: Connector) -> Finding:
    """Check the free disk space at `folder`, which does not have to exist yet."""
    done = _run(connector, f'{nearest_existing(folder)}; df --output=avail -B1 "$p" | tail -n 1')
    free_bytes = int(done.stdout)

    text = f"{free_bytes / GIB:.1f} GiB free in {folder}"
    if free_bytes >= FREE_BYTES:
        return Finding(OK, "disk", text)
    return Finding(WARNING, "disk", text, "Free up some space for Redis checkpoints and logs.")


def _certificates(folder: str, connector: Connector) -> Iterator[Finding]:
    """Check the CA certificate and the one that a host's servers and clients share, if any."""
    paths = tls_files(folder)
    either_exists = _run(connector, f"[ -e {paths['ca']} ] || [ -e {paths['certificate']} ]")
    if either_exists.exit_code != 0:
        return

    from provision.host.secrets import certificates  # noqa: PLC0415 - slow to import

    subjects = {"ca": "CA certificate", "certificate": "host certificate"}
    pems = {name: _run(connector, f"cat {paths[name]}").stdout.encode() for name in subjects}

    for name, subject in subjects.items():
        certificate = certificates.read(pems[name], pems["ca"])
        if certificate is None:
            text = f"{paths[name]} is missing, damaged or not signed by the cluster's CA"
            yield Finding(PROBLEM, subject, text, RENEW)
        elif certificate.expires != certificates.NEVER:
            yield Finding(PROBLEM, subject, f"not valid after {certificate.expires:%F}", RENEW)
        else:
            yield Finding(OK, subject, "never expires")


def _grading() -> Finding:
    """Check that `fab grade` can create its sandbox here. A cluster works without that."""
    if not is_linux():
        return Finding(WARNING, "grading", "requires Linux", GET_LINUX)
    if not find_spec("pandas"):
        fix = f"To grade the labs, run `{install_command('labs')}`."
        return Finding(WARNING, "grading", "requires pandas", fix)

    bwrap = sandbox_requirements.find_bubblewrap()
    obstacle = sandbox_requirements.namespace_obstacle()
    if bwrap and not obstacle:
        obstacle = sandbox_requirements.bubblewrap_obstacle(bwrap)

    if obstacle:
        fix = f"{obstacle.remedy} To grade only your own code, use `fab grade --no-sandbox`."
        return Finding(WARNING, "grading", obstacle.cause, fix)
    if not bwrap:
        return Finding(OK, "grading", "untested until `fab grade` has installed bubblewrap")
    return Finding(OK, "grading", "with a sandbox")


def _cgroups() -> Finding:
    """Check how `fab slow-worker` can limit CPU time on this machine."""
    try:
        cgroups = hierarchy()
        if os.geteuid() == 0:
            cgroups.self_test(f"doctor-{secrets.token_hex(3)}")
    except GroupError as error:
        fix = "`fab slow-worker` will not work until this is fixed."
        return Finding(WARNING, "cgroups", str(error), fix)

    if cgroups.version:
        return Finding(OK, "cgroups", f"v{cgroups.version}, with the cpu controller")
    return Finding(OK, "cgroups", "no writable cpu controller, so slow-worker uses signals")


def _leftovers(inventory: Inventory) -> Iterator[Finding]:
    """Report local resources that belong to other clusters or to this cluster's former hosts.

    They may still be in use, so we only suggest cleanup commands and never run them.
    """
    if not is_linux():
        return

    leftovers = local_leftovers.by_cluster(inventory)
    our_leftovers = leftovers.get(inventory.cluster.name)

    other_clusters = sorted(name for name in leftovers if name != inventory.cluster.name)
    running = [name for name in other_clusters if _are_in_use(leftovers[name])]
    stopped = [name for name in other_clusters if name not in running]

    if running:
        yield Finding(OK, "other clusters", f"{', '.join(running)}: running and possibly in use")
    if our_leftovers:
        yield _orphaned(our_leftovers)
    for name in stopped:
        yield _stopped_cluster(name, leftovers[name])
    if not our_leftovers and not stopped:
        yield Finding(OK, "leftovers", "none")


def _are_in_use(leftovers: Sequence[Leftover]) -> bool:
    return any(leftover.is_in_use for leftover in leftovers)


def _orphaned(leftovers: Sequence[Leftover]) -> Finding:
    text = f"part of this cluster, but not in its inventory: {_summarize(leftovers)}"
    fix = "Run `fab destroy --orphans`."
    if not _are_in_use(leftovers):
        fix += f" {_by_hand(leftovers)}"
    return Finding(WARNING, "leftover", text, fix)


def _stopped_cluster(name: str, leftovers: Sequence[Leftover]) -> Finding:
    text = f"cluster {name} is not running, but still has {_summarize(leftovers)}"
    fix = "If it is no longer needed, run `fab destroy --inventory FILE` with its inventory."
    return Finding(WARNING, "leftover", text, f"{fix} {_by_hand(leftovers)}")


def _summarize(leftovers: Sequence[Leftover]) -> str:
    descriptions = [leftover.description for leftover in leftovers[:SHOWN]]
    if len(leftovers) > SHOWN:
        descriptions.append(f"and {len(leftovers) - SHOWN} more")
    return ", ".join(descriptions)


def _by_hand(leftovers: Sequence[Leftover]) -> str:
    commands = "; ".join(leftover.removal_command for leftover in leftovers)
    return f"To clean up by hand: {commands}"


def _faults(inventory: Inventory) -> list[Finding]:
    """Report active faults, faults whose timer has died, and hosts that cannot be checked."""
    if capabilities(inventory).has_namespace and os.geteuid() != 0:
        return []  # only root can reach such hosts

    with Hosts(inventory, may_differ=True) as cluster:
        try:
            findings_by_host = results_or_raise(cluster.each(partial(_faults_on, cluster)))
        except OtherVersion as error:
            problem, _, fix = str(error).partition(". ")
            return [Finding(PROBLEM, "hosts", problem, fix)]

        findings = list(chain.from_iterable(findings_by_host.values()))
        if mismatch := cluster.mismatch():
            fix = "Most commands will stop until the inventory and the hosts agree."
            findings.append(Finding(WARNING, "inventory", mismatch, fix))

    if not findings:
        return [Finding(OK, "faults", "none active")]
    return findings


def _faults_on(cluster: Hosts, host: Host) -> list[Finding]:
    faults: Sequence[ActiveFault] = []
    try:
        with agent.ignore_unprovisioned():
            # Ask from outside, because a reboot removes the namespace but not the fault records.
            faults = cluster.call(host, ListFaults(), outside=True)
    except ConnectorError as error:
        reason = str(error).removeprefix(f"{host.name}: ")
        return [Finding(WARNING, "faults", f"cannot check {host.name}: {reason}", TRY_AGAIN)]
    return [_fault(host, fault) for fault in faults]


def _fault(host: Host, fault: ActiveFault) -> Finding:
    text = f"{fault.target} on {host.name}: {fault.text}"
    heal = f"`fab heal --only {fault.id}`"
    if fault.stale:
        text = f"{text} (will not expire, because its timer is gone)"
        return Finding(PROBLEM, "fault", text, f"Run `fab provision` or {heal} to heal it.")
    text = f"{text}, {fault.seconds_left:.0f} s left ({fault.id})"
    return Finding(WARNING, "fault", text, f"It heals automatically. Run {heal} to end it now.")


def _local_logout_risks(inventory: Inventory) -> Iterator[Finding]:
    """Yield a warning if a logout would kill the local hosts."""
    try:
        reports = [CheckLogout().run(inventory.folder(host)) for host in inventory.hosts]
        kills_namespaces = _would_logout_kill_namespaces()
    except OSError as error:
        yield Finding(WARNING, "logout", f"{UNKNOWN}: {error}", CHECK_LOGIND)
        return

    first_report = reports[0]  # all local hosts start their processes from the same login session
    endangered_pids = [report.supervisord for report in reports if report.supervisord]
    if _would_logout_kill_new_processes(first_report):
        yield _new_processes_warning(first_report)
    elif kills_namespaces:
        yield _namespaces_warning()
    elif endangered_pids:
        yield _supervisord_warning(endangered_pids)


def _would_logout_kill_new_processes(report: LogoutRisks) -> bool:
    """`CheckLogout` starts a trial process, and names a user only if a logout would kill it."""
    return report.user != ""


def _would_logout_kill_namespaces() -> bool:
    """In rootless mode, the namespaces of all clusters last only as long as their PID 1."""
    return own_namespaces.is_only_user() and killed_by(1) is not None


def _new_processes_warning(report: LogoutRisks) -> Finding:
    """Warn that a logout would kill any process that we start, and suggest a fix."""
    user = report.user
    is_real_root = os.geteuid() == 0 and not own_namespaces.is_only_user()
    if is_real_root:
        fix = NO_SCOPE
    elif report.lingers:  # `loginctl enable-linger` has already been run
        fix = f"{NO_SCOPE} On Debian and Ubuntu, a user's scopes require dbus-user-session."
    else:
        fix = f"Run `sudo loginctl enable-linger {user}`, and then `fab doctor` again."
    return Finding(WARNING, "logout", f"the cluster will be killed when {user} logs out", fix)


def _namespaces_warning() -> Finding:
    holder_pid = (own_namespaces.folder() / "holder").read_text().strip()
    text = "your clusters will be killed with the login session that started the first one"
    fix = f"Run `kill -KILL {holder_pid}` to stop them all, and `fab provision` to restart each."
    return Finding(WARNING, "logout", text, fix)


def _supervisord_warning(pids: Sequence[int]) -> Finding:
    arguments = " ".join(str(pid) for pid in pids)
    text = "the cluster will be killed with the login session that started it"
    fix = f"Run `fab exec 'kill {arguments}'` to stop it, and `fab provision` to restart it."
    return Finding(WARNING, "logout", text, fix)


def _ssh_logout_risks(inventory: Inventory, connector: Connector) -> Iterator[Finding]:
    """Yield a warning if the end of an SSH session would kill a fault's timer."""
    folder = inventory.folder(connector.host)
    python = server_commands.python(inventory)
    try:
        report = agent.call(connector, folder, CheckLogout(), python=python)
    except agent.AgentError as error:
        yield Finding(WARNING, "logout", f"{UNKNOWN}: {error.reason}", CHECK_LOGIND)
        return

    if _would_logout_kill_new_processes(report):
        text = "faults may not expire, because their timers die with the SSH session"
        yield Finding(WARNING, "logout", text, NO_SCOPE)


def summary(findings: Sequence[Finding]) -> Iterator[str]:
    """Yield the lines to print: versions, problems, warnings and then passed checks."""
    versions = [finding for finding in findings if finding.subject.endswith("version")]
    if versions:
        yield _row("version", ", ".join(_describe_version(finding) for finding in versions))

    for problems in _by_subject(findings, PROBLEM):
        yield from _with_fixes(problems)

    for warnings in _by_subject(findings, WARNING):
        yield from _with_fixes(warnings[:SHOWN])
        if len(warnings) > SHOWN:
            yield _row("", f"and {len(warnings) - SHOWN} more (see `fab doctor --json`)")

    passed = [finding for finding in findings if finding.level == OK and finding not in versions]
    yield _row(OK, ", ".join(_describe_passed(finding) for finding in passed))


def _by_subject(findings: Sequence[Finding], level: str) -> list[list[Finding]]:
    """Return the findings of one level, in a group for each subject."""
    groups: dict[str, list[Finding]] = {}
    for finding in findings:
        if finding.level == level:
            groups.setdefault(finding.subject, []).append(finding)
    return list(groups.values())


def _with_fixes(findings: Sequence[Finding]) -> Iterator[str]:
    for finding in findings:
        yield _row(finding.level, f"{_label(finding.subject)}: {finding.text}")
        yield _row("", f"  -> {finding.fix}")


def _describe_version(finding: Finding) -> str:
    host = finding.subject.removesuffix("version").strip()
    return f"{host or 'controller'} {finding.text}"


def _describe_passed(finding: Finding) -> str:
    label = _label(finding.subject)
    return label if finding.text == WORKS else f"{label} ({finding.text})"


def _row(heading: str, text: str) -> str:
    return f"{heading:8} {text}"


def _label(subject: str) -> str:
    for name, label in LABELS.items():
        subject = subject.replace(name, label)  # the subject may start with a host name
    return subject
