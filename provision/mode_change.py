"""Replace the cluster's Redis servers with empty ones, when their data cannot be carried forward.

Each replication mode has its own idea of which server is right, so old data could overwrite new
data or be ignored. Every change of mode therefore works in the same way. The hosts save their
results, all servers are stopped and emptied, and the new ones get the results through the ordinary
merge (stored_results/). Raft needs the same treatment when its members change.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import replace
from functools import partial

from faultline_common.reporting.exit_codes import ProvisionError
from faultline_common.reporting.formats import format_list
from faultline_common.reporting.result import reasons
from faultline_common.wording import plural
from provision import redis_queries
from provision.connect.contract import run_as
from provision.connect.hosts import results_or_raise, split_results
from provision.host import config_files, supervision
from provision.host.facts import Facts, LibraryFact
from provision.host.operations import Action, Command, Step
from provision.host.plan import Plan, Stage
from provision.host.stored_config import ServerAddress
from provision.inventory.schema import Host, Inventory
from provision.stored_results import host_reports
from provision.stored_results.distribution import Results
from provision.stored_results.guard import Guard, Risk, unknown_results
from provision.stored_results.host_reports import Reports, named_jobs
from wc.protocol.holdings import Versions, lacking
from wc.requests.replica_requests import ListResults

LOST_MAJORITY = "recreate the Raft cluster, which has lost a majority of its nodes"
GO_BACK = "Run `fab provision` with the previous settings first."


def reason(inventory: Inventory, facts: Mapping[Host, Facts]) -> str:
    """Describe the change that requires empty servers, or return "" if there is none."""
    mode = inventory.redis.replication
    servers = config_files.addresses(inventory.redis_hosts, inventory.redis.port)
    for config in (host_facts.config for host_facts in facts.values()):
        old = config.redis_servers
        if not (old and servers):
            continue
        if (old_mode := config.replication) != mode:
            return f'change replication from "{old_mode}" to "{mode}"'
        if mode == "single" and old[0].host != servers[0].host:
            return f"move Redis from {old[0].host} to {servers[0].host}"
        if mode == "raft" and _members(old) != _members(servers):
            return "change the members of the Raft cluster"
    members = sum(host_facts.has_raft_log for host_facts in facts.values())
    if mode == "raft" and len(facts) == len(servers) and 0 < members <= len(servers) // 2:
        return LOST_MAJORITY
    return ""


def _members(servers: Iterable[ServerAddress]) -> set[tuple[str, int]]:
    return {(server.address, server.port) for server in servers}


def prepare(plan: Plan, change: str, results: Results, guard: Guard) -> None:
    """Save the results and empty every server. Raises ProvisionError if data could be lost."""
    hosts = [
        plan.inventory.host(name) for name, facts in plan.facts.items() if facts.is_provisioned
    ]
    if obstacle := _obstacle(plan, hosts, results.reports):
        raise ProvisionError(f"Cannot {change}. {obstacle} No server was changed.")

    if plan.options.check:
        kept = results.reports.available
    else:
        results.survey(ListResults(save=True, force=True))
        results.forget_unsaved()
        kept = results.reports.saved
    reports = results.reports
    risks = [
        unknown_results(reports, host, GO_BACK) for host in hosts if host.name in reports.errors
    ]
    risks += _unsaved_results(change, reports, kept)
    risks += _foreign_keys(plan, change, hosts)
    guard.check(risks, f"It is not safe to {change}. No server was changed.", ProvisionError)

    if kept:
        jobs = plural(len(kept), "job")
        plan.reporter.note(f"The results of {jobs} will be copied to the new Redis servers.")
    _empty_servers(plan, hosts)


def _obstacle(plan: Plan, hosts: list[Host], reports: Reports) -> str:
    """Explain why the change could not be completed even by force, or return "" if it could."""
    if absent := [host.name for host in plan.inventory.hosts if host.name not in plan.facts]:
        return (
            f"All hosts must change together, but {format_list(absent)} did not respond or"
            f" {'is' if len(absent) == 1 else 'are'} not in --limit."
        )
    _, errors = split_results(plan.cluster.each(plan.rehearse, hosts))
    if errors:
        return reasons(errors)
    unmergeable = {job for report in reports.by_host.values() for job in report["unmergeable"]}
    unmergeable -= reports.deleted.keys()
    if unmergeable and plan.inventory.redis.replication == "crdt":
        return (
            f"Replicas cannot merge the counts of {named_jobs(unmergeable)}, which used --commit."
            " Export them with `fab top --output`, and then run `fab delete-job`."
        )
    return ""


def _unsaved_results(change: str, reports: Reports, kept: Versions) -> list[Risk]:
    """Report the jobs whose latest counts are not among the results that will be `kept`."""
    if change == LOST_MAJORITY:  # unfinished jobs are lost already, and will be recounted
        wanted = {job: version[:1] for job, version in reports.at_risk.items()}
    else:
        started = {job: [revision] for job, revision in reports.revisions.items()}
        wanted = reports.latest([started, reports.available])
    jobs = lacking(wanted, kept)
    if not jobs:
        return []
    if reports.problems:
        cause = f"The results of {named_jobs(jobs)} are not saved. {reasons(reports.problems)}"
        return [Risk(cause, GO_BACK)]
    cause = f"The counts of {named_jobs(jobs)} are not final, and would be lost."
    remedy = "Wait for all jobs to finish, or run `fab end-stream` or `fab cancel-job`."
    return [Risk(cause, remedy)]


def _foreign_keys(plan: Plan, change: str, hosts: list[Host]) -> list[Risk]:
    """Report the servers in which a user has stored keys, or may have."""
    servers = [host for host in hosts if _has_redis_data(plan, host)]
    ask = partial(redis_queries.foreign_keys, plan.cluster)
    replies, errors = split_results(plan.cluster.each(ask, servers))
    risks = []
    for name, keys in replies.items():
        if keys["count"]:
            cause = (
                f"The replica that {name} uses has {plural(keys['count'], 'key')} that faultline"
                f" did not create, including {format_list(keys['first'])}."
            )
            remedy = "Only job results are carried over, so move or delete your own keys first."
            risks.append(Risk(cause, remedy))
    if errors:
        names = format_list(list(errors))
        cause = f"Could not check Redis on {names} for keys that faultline did not create."
        if change == LOST_MAJORITY:  # such a cluster can never serve its keys again
            plan.reporter.note(f"{cause} Only job results are carried over.")
        else:
            risks.append(Risk(f"{cause} {reasons(errors)}", GO_BACK))
    return risks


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
    inventory = plan.inventory
    facts = plan.facts

    def running(host: Host) -> list[str]:
        user_programs = [program.name for program in inventory.programs_of(host)]
        return [name for name in facts[host.name].programs or () if name not in user_programs]

    def stop(host: Host, host_facts: Facts) -> Iterator[Action]:
        if host_facts.programs is None:  # a killed supervisord leaves its programs running
            python = shlex.quote(host_facts.python_path)
            yield supervision.terminate(python, inventory.folder(host), inventory.users, now=True)
        elif running(host):
            yield supervision.kill(inventory.folder(host), *running(host))

    def empty(host: Host, host_facts: Facts) -> Iterator[Action]:
        paths = [f"{inventory.folder(host)}/{name}" for name in ("redis", "sentinel")]
        if folders := " ".join(f"{path}/" for path in paths if path in host_facts.paths):
            delete = f"find {folders} -mindepth 1 ! -path '*.damaged-*' -delete"
            command = f"{run_as(inventory.redis_user)}{delete} && sync {folders}"
            yield Command("delete the old Redis data, now that the results are saved", command)

    def apply(actions: Callable[[Host, Facts], Iterator[Action]], host: Host) -> None:
        plan.apply(
            host, [Stage(partial(actions, host), step=Step("old servers"))], facts[host.name]
        )

    for actions in (stop, empty):  # a server that is still running could refill the others
        results_or_raise(plan.cluster.each(partial(apply, actions), hosts))
    for host in hosts:
        host_facts = facts[host.name]
        programs = host_facts.programs and host_facts.programs | dict.fromkeys(
            running(host), "STOPPED"
        )
        facts[host.name] = replace(
            host_facts, programs=programs, append_only="", damaged=False, library=LibraryFact()
        )
