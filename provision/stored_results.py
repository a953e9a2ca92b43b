"""Find out which hosts have each finished job's result, and copy results to hosts that lack them.

No command may discard the only copy of a result, unless that is what the user asked for. Commands
that remove data therefore call `last_copies` first, and provisioning uses `Results` to bring each
new or restarted host up to date. The hosts' side is in wc/transfer/.
"""

from __future__ import annotations

import json
import time
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from faultline_common.reporting.exit_codes import CommandError
from faultline_common.reporting.formats import format_list
from faultline_common.wording import plural, sentence
from provision.connect.contract import ConnectionFailed, ConnectorError, ShellResult
from provision.connect.hosts import Hosts, split_results
from provision.host.supervision import REDIS
from provision.inventory.schema import Host, Inventory
from provision.step_reporter import Reporter
from wc.protocol import holdings
from wc.protocol.holdings import Holdings, lacking, newest

#: How often to ask a host that is catching up, in seconds.
POLL_SECONDS = 0.3
#: The time limit for one request or transfer, in seconds. Results can be gigabytes in size.
WORK_SECONDS = 3600
#: The maximum number of jobs to name in a message.
SHOWN = 20
#: The exit code of `python -m wc` for a command that it does not know.
UNKNOWN_COMMAND = 2
#: Stands for a result whose version is unknown. Any version of the result can replace it.
ANY_VERSION = [-1, 0]
# Lists the files that show which jobs a host has, for a host that cannot report that itself.
LISTING = f"""
[ ! -L jobs ] || [ -d jobs ] || echo unmounted
cd jobs && ls -d */spec.json */outcome*.json {holdings.FOLDER}/*{holdings.SUFFIX}
"""


class LastCopy(CommandError):
    """A command was refused because it would delete the only copy of a result."""

    kind = "last-copy"


def named_jobs(jobs: Collection[str]) -> str:
    """Format job names for use in a sentence: `job a`, `jobs a and b`."""
    more = [f"{len(jobs) - SHOWN:,} more"] if len(jobs) > SHOWN else []
    return f"{'job' if len(jobs) == 1 else 'jobs'} {format_list([*sorted(jobs)[:SHOWN], *more])}"


def read(cluster: Hosts, host: Host, *options: str) -> Holdings:
    """Return the results that a host holds. See `python -m wc results` for the options.

    Raises ConnectorError if the host is unreachable or its disk cannot be read.
    """
    # Outside its namespace, a host's addresses would lead to other machines.
    is_offline = cluster.connector(host).lacks_network
    done = _run(cluster, host, "results", *options, *["--offline"] * is_offline)
    if done.exit_code == 0:
        found: Holdings = json.loads(done.stdout)
        return found
    found = _from_listing(cluster, host)
    if done.exit_code == UNKNOWN_COMMAND and not is_offline:
        _add_old_replica(cluster, host, found)
    if found["jobs"]:
        found["errors"] = [_error(done)]
    return found


def _run(cluster: Hosts, host: Host, *words: str, stdin: str | None = None) -> ShellResult:
    folder, connector = cluster.inventory.folder(host), cluster.connector(host)
    return connector.run(
        f"{folder}/env/bin/python -P -m wc {' '.join(words)} --config {folder}/etc/wc.json",
        user=cluster.inventory.worker_user,
        stdin=stdin,
        check=False,
        timeout=WORK_SECONDS,
        outside=connector.lacks_network,
    )


def _error(done: ShellResult) -> str:
    if done.exit_code == UNKNOWN_COMMAND:
        return "It runs an older version of faultline."
    return sentence(done.stderr.strip().rpartition("\n")[2] or f"Exit code {done.exit_code}")


def _from_listing(cluster: Hosts, host: Host) -> Holdings:
    """Work out what a broken or outdated host holds from the names of its files."""
    connector, found = cluster.connector(host), holdings.empty()
    command = f"cd {cluster.inventory.folder(host)} || exit 0; {LISTING}"
    listed = connector.run(command, check=False, outside=connector.lacks_network).stdout.split()
    if "unmounted" in listed:
        raise ConnectorError(f"{host.name}: Its disk is not mounted.")
    for path in map(Path, listed):
        is_saved = path.parent.name == holdings.FOLDER
        job = path.stem if is_saved else path.parent.name
        found["jobs"][job] = 0
        if path.name != "spec.json":
            found["at_risk"][job] = ANY_VERSION
        if is_saved:
            found["saved"][job] = found["copies"][job] = ANY_VERSION
    return found


def _add_old_replica(cluster: Hosts, host: Host, found: Holdings) -> None:
    """Add the results in the replica of a host that is too old to save them."""
    done = _run(cluster, host, "jobs")
    reply: dict[str, Any] = json.loads(done.stdout) if done.exit_code == 0 else {"jobs": []}
    for job in reply["jobs"]:
        found["jobs"][job["name"]] = 0
        if all(origin.get("settled") for origin in job["origins"].values()):
            found["served"][job["name"]] = found["at_risk"][job["name"]] = ANY_VERSION
    config = json.loads(
        cluster.connector(host).get(f"{cluster.inventory.folder(host)}/etc/wc.json")
    )
    if config.get("replication", "crdt") == "crdt":
        found["copies"] |= found["served"]


def last_copies(
    cluster: Hosts, doomed: Sequence[Host], others: Sequence[Host], *, save: bool
) -> tuple[str, dict[str, Exception]]:
    """Check whether any result would be lost along with the data on the `doomed` hosts.

    If `save` is true, the `others` first save any results that they have not saved yet. Return a
    description of the loss, or "" if there is none, and the errors of the doomed hosts that are
    unreachable.
    """
    servers = [host for host in others if host in cluster.inventory.redis_hosts]
    saving = servers if save else []
    found, errors = split_results(
        cluster.each(lambda h: read(cluster, h, *["--save"] * (h in saving)), [*doomed, *others])
    )
    names = [host.name for host in doomed]
    unreachable = {n: errors[n] for n in names if isinstance(errors.get(n), ConnectionFailed)}
    if unknown := [errors[name] for name in names if name in errors.keys() - unreachable.keys()]:
        return f"Cannot tell which results would be lost. {' '.join(map(sentence, unknown))}", {}
    deleted = {job for one in found.values() for job in one["deleted"]}
    at_risk = {name: found[name]["at_risk"] for name in names if name in found}
    copies = [found[host.name]["copies"] for host in others if host.name in found]
    checked = [h for h in servers if h.name in found and not found[h.name]["errors"]]
    if not save:  # a dry run, so assume that the others could save what their replica has
        copies += [found[host.name]["served"] for host in checked]
    if not (lost := set(lacking(newest(at_risk.values()), *copies)) - deleted):
        return "", unreachable
    holders = [name for name in at_risk if lost & at_risk[name].keys()]
    text = f"{format_list(holders)} {'has' if len(holders) == 1 else 'have'} the only copy of"
    unsure = [f"{host.name} could not be fully checked." for host in servers if host not in checked]
    return " ".join([f"{text} {named_jobs(lost)}.", *unsure]), unreachable


def advice(inventory: Inventory, receivers: Collection[Host]) -> str:
    """Tell the user how to keep a last copy. `receivers` are the hosts that could store it."""
    if receivers and inventory.cluster.counting:
        return "To keep the results, run `fab provision`, which copies them to the other hosts."
    return "To keep the results, export them with `fab merge-counters --export HOST --file FILE`."


class Results:
    """The results that a cluster had when provisioning began, which every Redis host must get.

    `cluster` must be able to reach the `sources`, which can include orphaned hosts.
    """

    def __init__(self, cluster: Hosts, sources: Sequence[Host], reporter: Reporter) -> None:
        self._cluster, self._sources, self._reporter = cluster, sources, reporter
        self._inventory = cluster.inventory
        self._sent: set[tuple[str, Host, Host]] = set()  # (job, source, receiver)
        self._waiting: dict[Host, list[str]] = {}  # the jobs that each host has yet to publish
        self.survey()

    def survey(self, *options: str) -> None:
        """Ask the sources what they hold, and keep their replies in `found` and `errors`."""
        self.found, self.errors = split_results(
            self._cluster.each(lambda host: read(self._cluster, host, *options), self._sources)
        )
        replies = self.found.values()
        self._deleted = {job: origins for one in replies for job, origins in one["deleted"].items()}
        versions = newest(part for one in replies for part in (one["saved"], one["served"]))
        self._wanted = {job: versions[job] for job in versions.keys() - self._deleted.keys()}

    @property
    def jobs(self) -> dict[str, int]:
        """The latest revision of each job, whether or not it has finished."""
        revisions: dict[str, int] = {}
        for one in self.found.values():
            for job in one["jobs"].keys() - self._deleted.keys():
                revisions[job] = max(one["jobs"][job], revisions.get(job, 0))
        return revisions

    @property
    def has_jobs(self) -> bool:
        """True if the cluster has jobs, or if a host that could not be read may have some."""
        return bool(self.jobs or self.errors)

    def note_lacking(self, hosts: Sequence[Host]) -> None:
        """Say which results `catch_up` would copy."""
        for host in hosts:
            if host in self._inventory.redis_hosts and (jobs := self._lacking(host)):
                self._reporter.note(f"{host.name} would get the results of {named_jobs(jobs)}.")

    def catch_up(
        self, hosts: Sequence[Host], restarted: Mapping[str, Collection[str]], *, must_succeed: bool
    ) -> None:
        """Bring the Redis servers on `hosts` up to date, and report any that cannot catch up.

        `restarted` lists the programs that were restarted on each host. If a host's Redis is not
        among them, the host is only given one attempt, unless `must_succeed` is true.
        """
        if not (self.has_jobs or self._deleted or must_succeed):
            return
        servers = [host for host in hosts if host in self._inventory.redis_hosts]
        new = [host for host in servers if REDIS in restarted[host.name]]
        awaited = servers if must_succeed else new

        def catch_up(host: Host) -> None:
            if problem := self._catch_up(host, host in new, host in awaited):
                text = f"has not caught up. {problem} Fix the cause, and run `fab provision` again."
                if host in awaited:
                    raise ConnectorError(f"The host {text}")
                self._reporter.note(f"{host.name} {text}")

        behind = [host for host in servers if host in awaited or self._lacking(host)]
        self._reporter.successes(self._cluster.each(catch_up, behind))

    def await_publication(self) -> None:
        """Wait until the hosts that have caught up have published the results."""
        deadline = time.monotonic() + self._inventory.cluster.ready_seconds

        def wait(host: Host) -> None:
            while (jobs := self._waiting[host]) and time.monotonic() < deadline:
                self._reporter.waiting(host.name, f"publishing {plural(len(jobs), 'result')}")
                time.sleep(POLL_SECONDS)
                self._waiting[host] = read(self._cluster, host)["unpublished"]

        self._cluster.each(wait, self._waiting)
        for host, jobs in self._waiting.items():
            if jobs:
                self._reporter.note(
                    f"{host.name} has the counts of {named_jobs(jobs)}, but has not published them"
                    f" yet. Run `fab status --job {jobs[0]}` to see what it is waiting for."
                )

    def _lacking(self, host: Host) -> list[str]:
        found = self.found.get(host.name) or holdings.empty()
        jobs = lacking(self._wanted, found["saved"], found["served"])
        return [job for job in jobs if job not in found["deleted"]]

    def _catch_up(self, host: Host, is_new: bool, waits: bool) -> str:
        """Get every result onto a host. Return what is still wrong, or "" on success."""
        reporter, seconds = self._reporter, self._inventory.cluster.ready_seconds if waits else 0
        lacked, deadline = self._lacking(host), time.monotonic() + seconds
        request = ("catch-up", "--running") if is_new else ("catch-up",)
        while True:
            reporter.waiting(host.name, f"catching up on {plural(len(self.jobs), 'job')}")
            done = _run(self._cluster, host, *request, stdin=json.dumps(self._deleted))
            if done.exit_code:
                return _error(done)
            found = self.found[host.name] = json.loads(done.stdout)
            missing = self._lacking(host)
            if sum(self._send(job, host) for job in missing):
                deadline = time.monotonic() + seconds
            elif not (missing or found["errors"]) or time.monotonic() >= deadline:
                break
            else:
                time.sleep(POLL_SECONDS)
        if copied := set(lacked) - set(missing):
            reporter.event(host.name, "changed", f"copy the results of {named_jobs(copied)}")
        problems = [f"It is missing {named_jobs(missing)}."] if missing else []
        if not (problems := [*problems, *map(sentence, found["errors"])]):
            self._waiting[host] = found["unpublished"]
        return " ".join(problems)

    def _send(self, job: str, host: Host) -> bool:
        """Copy a saved result to a host. Return False if no other host can provide it."""
        inventory, wanted = self._inventory, {job: self._wanted[job]}

        def path(owner: Host) -> Path:
            return holdings.saved_path(Path(inventory.folder(owner), "jobs"), job)

        for source in self._sources:
            found = self.found.get(source.name)
            if not found or lacking(wanted, found["saved"]) or (job, source, host) in self._sent:
                continue
            self._sent.add((job, source, host))
            self._reporter.waiting(host.name, f"copying job {job} from {source.name}")
            user, connector = inventory.worker_user, self._cluster.connector(host)
            with suppress(ConnectorError):
                content = self._cluster.connector(source).get(
                    str(path(source)), user=user, timeout=WORK_SECONDS
                )
                connector.run(f"mkdir -p {path(host).parent}", user=user)
                connector.put(content, str(path(host)), user=user, mode=0o600, timeout=WORK_SECONDS)
                return True
        return False
