"""Replace the cluster's Redis servers with empty ones, when their data cannot be carried forward.

Each replication mode has its own idea of which server is right, so old data could overwrite new
data or be ignored. Every change of mode therefore works in the same way. The hosts save their
results, all servers are stopped and emptied, and the new ones get the results through the ordinary
merge (stored_results/). Raft needs the same treatment when its members change.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from copy import replace
from functools import partial

from faultline_common.reporting.exit_codes import ProvisionError
from faultline_common.reporting.formats import format_list
from faultline_common.reporting.result import reasons
from faultline_common.wording import plural
from provision.connect.contract import run_as
from provision.connect.hosts import results_or_raise, split_results
from provision.host.facts import Facts, LibraryFact
from provision.host.installation import config_files
from provision.host.operations import Action, Command, Step
from provision.host.plan import Plan, Stage
from provision.host.probes.stored_config import ServerAddress, StoredConfig
from provision.host.supervisord import supervision
from provision.inventory.schema import Host, Inventory
from provision.stored_results import host_reports
from provision.stored_results.distribution import Results
from provision.stored_results.guard import Guard, Risk, unknown_results
from provision.stored_results.host_reports import Reports, named_jobs
from provision.updates import redis_queries
from wc.protocol.holdings import ForeignKeys, Versions, lacking
from wc.requests.replica_requests import ListResults

LOST_MAJORITY = "recreate the Raft cluster, which has lost a majority of its nodes"
GO_BACK = "Run `fab provision` with the previous settings first."
OLD_SERVERS = Step("old servers")


def reason(inventory: Inventory, facts: Mapping[Host, Facts]) -> str:
    """Describe the change that requires empty servers, or return "" if there is none."""
    mode = inventory.redis.replication
    servers = config_files.addresses(inventory.redis_hosts, inventory.redis.port)
    for host_facts in facts.values():
        if change := _incompatible_change(host_facts.config, mode, servers):
            return change

    if mode == "raft":
        have_all_responded = len(facts) == len(servers)  # every host has a server in this mode
        if have_all_responded and _has_lost_majority(facts):
            return LOST_MAJORITY
    return ""


def _incompatible_change(old: StoredConfig, mode: str, servers: Sequence[ServerAddress]) -> str:
    """Describe why a host's `old` data is of no use to the new mode and servers, or return ""."""
    if not old.servers or not servers:
        return ""
    if old.replication != mode:
        return f'change replication from "{old.replication}" to "{mode}"'

    old_host = old.servers[0].host
    new_host = servers[0].host
    if mode == "single" and old_host != new_host:
        return f"move Redis from {old_host} to {new_host}"
    if mode == "raft" and _members(old.servers) != _members(servers):
        return "change the members of the Raft cluster"
    return ""


def _has_lost_majority(facts: Mapping[Host, Facts]) -> bool:
    """Return True if some Raft nodes still have their log, but too few to elect a leader."""
    with_log = [host for host, host_facts in facts.items() if host_facts.has_raft_log]
    return 0 < len(with_log) <= len(facts) // 2


def _members(servers: Iterable[ServerAddress]) -> set[tuple[str, int]]:
    return {(server.address, server.port) for server in servers}


def prepare(plan: Plan, change: str, results: Results, guard: Guard) -> None:
    """Save the results and empty every server. Raises ProvisionError if data could be lost.

    `change` is the description that `reason` returned.
    """
    names = [name for name, facts in plan.facts.items() if facts.is_provisioned]
    hosts = [plan.inventory.host(name) for name in names]
    if obstacle := _obstacle(plan, hosts, results.reports):
        raise ProvisionError(f"Cannot {change}. {obstacle} No server was changed.")

    kept = _save_results(results, dry_run=plan.options.check)
    risks = [
        *_unknown_results(hosts, results.reports),
        *_unsaved_results(change, results.reports, kept),
        *_foreign_keys(plan, change, hosts),
    ]
    guard.check(risks, f"It is not safe to {change}. No server was changed.", ProvisionError)

    if kept:
        jobs = plural(len(kept), "job")
        plan.reporter.note(f"The results of {jobs} will be copied to the new Redis servers.")
    _empty_servers(plan, hosts)


def _obstacle(plan: Plan, hosts: list[Host], reports: Reports) -> str:
    """Explain why the change could not be completed even by force, or return "" if it could."""
    absent = [host.name for host in plan.inventory.hosts if host.name not in plan.facts]
    if absent:
        verb = "is" if len(absent) == 1 else "are"
        return (
            f"All hosts must change together, but {format_list(absent)} did not respond or"
            f" {verb} not in --limit."
        )

    _, errors = split_results(plan.cluster.each(plan.rehearse, hosts))
    if errors:
        return reasons(errors)

    if reports.unmergeable and plan.inventory.redis.replication == "crdt":
        return (
            f"Replicas cannot merge the counts of {named_jobs(reports.unmergeable)}, which used"
            " --commit. Export them with `fab top --output`, and then run `fab delete-job`."
        )
    return ""


def _save_results(results: Results, *, dry_run: bool) -> Versions:
    """Have the hosts save their results to files, and return those that will outlast Redis."""
    if dry_run:
        return results.reports.available

    results.survey(ListResults(save=True, force=True))
    results.forget_unsaved()
    return results.reports.saved


def _unknown_results(hosts: list[Host], reports: Reports) -> list[Risk]:
    """Report the hosts that could not say which results they have."""
    return [
        unknown_results(reports, host, GO_BACK) for host in hosts if host.name in reports.errors
    ]


def _unsaved_results(change: str, reports: Reports, kept: Versions) -> list[Risk]:
    """Report the jobs whose latest counts are not among the results that will be `kept`."""
    required = _versions_to_keep(change, reports)
    unsaved = lacking(required, kept)
    if not unsaved:
        return []

    jobs = named_jobs(unsaved)
    if reports.problems:
        cause = f"The results of {jobs} are not saved. {reasons(reports.problems)}"
        return [Risk(cause, GO_BACK)]

    # No host had trouble saving, so these jobs must still be running.
    cause = f"The counts of {jobs} are not final, and would be lost."
    remedy = "Wait for all jobs to finish, or run `fab end-stream` or `fab cancel-job`."
    return [Risk(cause, remedy)]


def _versions_to_keep(change: str, reports: Reports) -> Versions:
    """Return the oldest acceptable version of each result that must survive the change.

    A version starts with its revision. If that is all it has, any result of that revision will do.
    """
    if change == LOST_MAJORITY:  # unfinished jobs are lost already, and will be recounted
        return {job: version[:1] for job, version in reports.at_risk.items()}

    started = {job: [revision] for job, revision in reports.revisions.items()}
    return reports.latest([started, reports.available])


def _foreign_keys(plan: Plan, change: str, hosts: list[Host]) -> list[Risk]:
    """Report the servers in which a user has stored keys, or may have."""
    servers = [host for host in hosts if _has_redis_data(plan, host)]
    find_keys = partial(redis_queries.foreign_keys, plan.cluster)
    keys_by_host, errors = split_results(plan.cluster.each(find_keys, servers))

    risks = [_risk_to_keys(name, keys) for name, keys in keys_by_host.items() if keys["count"]]
    if errors:
        names = format_list(list(errors))
        cause = f"Could not check Redis on {names} for keys that faultline did not create."
        if change == LOST_MAJORITY:  # such a cluster can never serve its keys again
            plan.reporter.note(f"{cause} Only job results are carried over.")
        else:
            risks.append(Risk(f"{cause} {reasons(errors)}", GO_BACK))
    return risks


def _risk_to_keys(host_name: str, keys: ForeignKeys) -> Risk:
    cause = (
        f"The replica that {host_name} uses has {plural(keys['count'], 'key')} that faultline"
        f" did not create, including {format_list(keys['first'])}."
    )
    return Risk(cause, "Only job results are carried over, so move or delete your own keys first.")


def _has_redis_data(plan: Plan, host: Host) -> bool:
    """Return False if a host has no Redis, or if an interrupted change has already emptied it."""
    programs = plan.facts[host.name].programs or {}
    if programs.get(supervision.REDIS, "STOPPED") not in supervision.STOPPED:
        return True
    return host_reports.data_files(plan.cluster, host)["has_redis_files"]


def _empty_servers(plan: Plan, hosts: list[Host]) -> None:
    """Stop the word count on every host, then delete Redis's files and update the plan's facts.

    Raises ConnectorError if this fails on any host.
    """
    # Stop all servers first, because one that is still running could refill the others.
    _apply_to_all(plan, hosts, _stop_word_count)
    _apply_to_all(plan, hosts, _delete_redis_data)

    for host in hosts:
        plan.facts[host.name] = _after_emptying(plan.inventory, host, plan.facts[host.name])


def _apply_to_all(
    plan: Plan, hosts: list[Host], actions: Callable[[Inventory, Host, Facts], Iterator[Action]]
) -> None:
    """Perform actions on all `hosts` in parallel, and raise the first error."""

    def apply(host: Host) -> None:
        stage = Stage(partial(actions, plan.inventory, host), step=OLD_SERVERS)
        plan.apply(host, [stage], plan.facts[host.name])

    results_or_raise(plan.cluster.each(apply, hosts))


def _stop_word_count(inventory: Inventory, host: Host, facts: Facts) -> Iterator[Action]:
    folder = inventory.folder(host)
    if facts.programs is None:  # a killed supervisord leaves its programs running
        yield supervision.terminate(folder, inventory.users, now=True)
    elif programs := _word_count_programs(inventory, host, facts):
        yield supervision.kill(*programs)


def _delete_redis_data(inventory: Inventory, host: Host, facts: Facts) -> Iterator[Action]:
    """Delete the files of Redis and Sentinel."""
    paths = [f"{inventory.folder(host)}/{name}" for name in ("redis", "sentinel")]
    commands = [deletion(path, inventory.redis_user) for path in paths if path in facts.paths]
    if commands:
        reason = "delete the old Redis data, now that the results are saved"
        yield Command(reason, " && ".join(commands))


def deletion(folder: str, user: str) -> str:
    """Return a command that empties a stopped server's directory, except for data set aside.

    The process that records the log's checksums briefly outlives Redis, and may still create a
    file. It holds a lock on the directory until it exits (see wc/backends/redis/start.py).
    """
    delete = f"find {folder}/ -mindepth 1 ! -path '*.damaged-*' -delete"
    # Without -d, the `sync` of Rust's coreutils ignores the path and flushes the whole machine.
    return f"{run_as(user)}flock {folder}/ {delete} && sync -d {folder}/"


def _after_emptying(inventory: Inventory, host: Host, facts: Facts) -> Facts:
    """Return what a host's facts become once its word count is stopped and its Redis is empty."""
    programs = facts.programs
    if programs:
        stopped = dict.fromkeys(_word_count_programs(inventory, host, facts), "STOPPED")
        programs = programs | stopped
    return replace(facts, programs=programs, append_only="", damaged=False, library=LibraryFact())


def _word_count_programs(inventory: Inventory, host: Host, facts: Facts) -> list[str]:
    """Return the programs that a host's supervisord has now, other than the user's."""
    user_programs = [program.name for program in inventory.programs_of(host)]
    return [name for name in facts.programs or () if name not in user_programs]
