"""Replace the cluster's Redis servers with empty ones, when their data cannot be carried forward.

Each replication mode has its own idea of which server is right, so old data could overwrite new
data or be ignored. Every change of mode therefore works in the same way. The hosts save their
results, all servers are stopped and emptied, and the new ones get the results through the ordinary
merge (stored_results.py). Raft needs the same treatment when its members change.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import replace
from functools import partial
from typing import Any

from faultline_common.reporting.exit_codes import ProvisionError
from faultline_common.reporting.formats import format_list
from faultline_common.reporting.result import reasons
from faultline_common.wording import plural
from provision import redis_queries
from provision.connect.contract import run_as
from provision.connect.hosts import results_or_raise, split_results
from provision.host import config_files, supervision
from provision.host.facts import Facts
from provision.host.operations import Action, Command
from provision.host.plan import Plan, Stage
from provision.inventory.schema import Host, Inventory
from provision.stored_results import Results, named_jobs
from wc.protocol.holdings import Versions, lacking, newest

LOST_MAJORITY = "recreate the Raft cluster, which has lost a majority of its nodes"


def reason(inventory: Inventory, facts: Mapping[Host, Facts]) -> str:
    """Describe the change that requires empty servers, or return "" if there is none."""
    mode = inventory.redis.replication
    servers = config_files.addresses(inventory.redis_hosts, inventory.redis.port)
    for config in (one.config for one in facts.values()):
        old = config.get("servers") or config.get("replicas")
        if not (old and servers):
            continue
        if (old_mode := config.get("replication", "crdt")) != mode:
            return f'change replication from "{old_mode}" to "{mode}"'
        if mode == "single" and old[0]["host"] != servers[0]["host"]:
            return f"move Redis from {old[0]['host']} to {servers[0]['host']}"
        if mode == "raft" and _members(old) != _members(servers):
            return "change the members of the Raft cluster"
    members = sum(one.has_raft_log for one in facts.values())
    if mode == "raft" and len(facts) == len(servers) and 0 < members <= len(servers) // 2:
        return LOST_MAJORITY
    return ""


def _members(servers: list[dict[str, Any]]) -> set[tuple[str, int]]:
    return {(server["address"], server["port"]) for server in servers}


def prepare(plan: Plan, change: str, results: Results) -> None:
    """Save the results and empty every server. Raises ProvisionError if data would be lost."""
    hosts = [plan.inventory.host(name) for name, facts in plan.facts.items() if facts.config]
    _save_results(plan, change, hosts, results)
    _require_no_foreign_keys(plan, change, hosts)
    if results.jobs:
        kept = plural(len(results.jobs), "job")
        plan.reporter.note(f"The results of {kept} will be copied to the new Redis servers.")
    _empty_servers(plan, hosts)


def _save_results(plan: Plan, change: str, hosts: list[Host], results: Results) -> None:
    """Save every result, or raise ProvisionError if one of them would not survive the change."""
    inventory, facts = plan.inventory, plan.facts

    def refuse(problem: str) -> ProvisionError:
        return ProvisionError(f"Cannot {change}. {problem} No server was changed.")

    def require_in(lists: Iterable[Versions]) -> None:
        if not (jobs := lacking(wanted, *lists)):
            return
        if troubles := {n: " ".join(o["errors"]) for n, o in results.found.items() if o["errors"]}:
            raise refuse(
                f"The results of {named_jobs(jobs)} are not saved. {reasons(troubles)} {previous}"
            )
        raise refuse(
            f"The counts of {named_jobs(jobs)} are not final, and would be lost. Wait for all jobs"
            " to finish, or run `fab end-stream` or `fab cancel-job`."
        )

    wanted = {job: [revision] for job, revision in results.jobs.items()}
    if change == LOST_MAJORITY:  # unfinished jobs are lost already, and will be recounted
        finished = newest(one["at_risk"] for one in results.found.values())
        wanted = {job: finished[job][:1] for job in wanted.keys() & finished.keys()}
    previous = "Run `fab provision` with the previous settings first."
    if absent := [host.name for host in inventory.hosts if host.name not in facts]:
        raise refuse(
            f"All hosts must change together, but {format_list(absent)} did not respond or"
            f" {'is' if len(absent) == 1 else 'are'} not in --limit."
        )
    if errors := split_results(plan.cluster.each(plan.rehearse, hosts))[1]:
        raise refuse(reasons(errors))
    if unread := {name: error for name, error in results.errors.items() if name in facts}:
        raise refuse(f"{reasons(unread)} {previous}")
    require_in(part for one in results.found.values() for part in (one["saved"], one["served"]))
    unmergeable = {job for one in results.found.values() for job in one["unmergeable"]}
    if inventory.redis.replication == "crdt" and (jobs := unmergeable & results.jobs.keys()):
        raise refuse(
            f"Replicas cannot merge the counts of {named_jobs(jobs)}, which used --commit. Export"
            " them with `fab top --output`, and then run `fab delete-job`."
        )
    if not plan.options.check and results.jobs:
        results.survey("--save", "--force")
        require_in(one["saved"] for one in results.found.values())


def _require_no_foreign_keys(plan: Plan, change: str, hosts: list[Host]) -> None:
    """Raise ProvisionError if the change would delete keys that a user has stored in Redis."""
    replies, errors = split_results(
        plan.cluster.each(lambda host: redis_queries.ask(plan.cluster, host, "foreign-keys"), hosts)
    )
    for name, found in replies.items():
        if found["count"]:
            raise ProvisionError(
                f"Cannot {change}. The replica that {name} uses has {plural(found['count'], 'key')}"
                f" that faultline did not create, including {format_list(found['first'])}. Only job"
                " results are carried over, so move or delete your own keys first. No server was"
                " changed."
            )
    if errors:
        plan.reporter.note(
            f"Could not check Redis on {format_list([*errors])} for keys that faultline did not"
            " create. Only job results are carried over."
        )


def _empty_servers(plan: Plan, hosts: list[Host]) -> None:
    """Stop the word count on every host, then delete Redis's files and update the plan's facts.

    Raises ConnectorError if this fails on any host.
    """
    inventory, facts = plan.inventory, plan.facts

    def running(host: Host) -> list[str]:
        own = [program.name for program in inventory.programs_of(host)]
        return [name for name in facts[host.name].programs or () if name not in own]

    def stop(host: Host, found: Facts) -> Iterator[Action]:
        if found.programs is None:  # a killed supervisord leaves its programs running
            python = shlex.quote(found.python_path)
            yield supervision.terminate(python, inventory.folder(host), inventory.users, now=True)
        elif running(host):
            yield supervision.kill(inventory.folder(host), *running(host))

    def empty(host: Host, found: Facts) -> Iterator[Action]:
        paths = [f"{inventory.folder(host)}/{name}" for name in ("redis", "sentinel")]
        if folders := " ".join(f"{path}/" for path in paths if path in found.paths):
            delete = f"find {folders} -mindepth 1 ! -path '*.damaged-*' -delete"
            command = f"{run_as(inventory.redis_user)}{delete} && sync {folders}"
            yield Command("delete the old Redis data, now that the results are saved", command)

    def apply(actions: Callable[[Host, Facts], Iterator[Action]], host: Host) -> None:
        plan.apply(host, [Stage(partial(actions, host), step="old servers")], facts[host.name])

    for actions in (stop, empty):  # a server that is still running could refill the others
        results_or_raise(plan.cluster.each(partial(apply, actions), hosts))
    for host in hosts:
        found = facts[host.name]
        programs = found.programs and found.programs | dict.fromkeys(running(host), "STOPPED")
        facts[host.name] = replace(
            found, programs=programs, append_only="", damaged=False, library={}
        )
