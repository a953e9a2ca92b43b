"""Inject timed and one-shot faults, heal them, and collect the result target by target."""

from __future__ import annotations

import secrets
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Any, Generic, Self, TypeVar

from faultline.cluster.faults import fault_results
from faultline.cluster.faults.fault_call import FaultCall
from faultline.cluster.faults.kind import ANY, HOST, FaultPlan, Kind
from faultline.cluster.faults.targets import Target, select
from faultline_common.reporting.exit_codes import Interrupted, UsageError
from faultline_common.reporting.formats import format_list
from faultline_common.reporting.result import Listener, Result
from faultline_common.wording import sentence
from provision.agent.faults.engine import ActiveFault, EndFaults, Ending, StartFault
from provision.agent.programs.lifecycle import ALL_PROGRAMS
from provision.agent.protocol import Request
from provision.connect import rosters
from provision.connect.agent import AgentError, ignore_unprovisioned
from provision.connect.contract import CommandFailed
from provision.connect.hosts import Hosts, split_results
from provision.inventory.schema import Host, Inventory
from provision.named_inventory import named_hosts

A = TypeVar("A", bound=fault_results.Answer)
S = TypeVar("S", bound=fault_results.Seeded)
T = TypeVar("T")
PlanOf = Callable[[Target], FaultPlan]


class NoEffectError(Exception):
    """A fault did not have the expected effect."""


class FaultReport(Generic[A]):
    """Collects results and errors, so that one failing target does not stop the others.

    To talk to the hosts, call `connect` and use the report as a context manager, which closes the
    connections.
    """

    def __init__(self, listener: Listener, answer: A) -> None:
        self.listener, self.say, self.answer = listener, listener.say, answer
        self.errors: list[fault_results.Failure] = []
        self.sent: list[str] = []  # the IDs of the faults that may be active
        self.mismatch = ""  # how the inventory differed from the hosts when faults were healed
        self._is_unknown = False

    def connect(self, inventory: Inventory, *, may_differ: bool = False) -> Self:
        self.hosts = Hosts(inventory, may_differ=may_differ)
        return self

    def __enter__(self) -> Self:
        return self

    def __exit__(self, _: object, error: BaseException | None, __: object) -> None:
        self.hosts.close()
        if isinstance(error, KeyboardInterrupt) and self.sent:
            raise Interrupted(
                "Interrupted. The fault may stay active until its deadline. Run `fab heal --only"
                f" {','.join(dict.fromkeys(self.sent))}` to end it now."
            ) from None

    def fail(self, where: str, error: Exception) -> None:
        """Record an error for a target.

        If the error was reported by the target's host, the command has definitely failed. After any
        other error, such as a lost connection, the command's outcome is unknown.
        """
        host = where.partition(" ")[0]  # `where` is "h1" or "h1 redis"
        reason = str(error).removeprefix(f"{host}: ")
        if isinstance(error, AgentError):
            reason = error.reason
        elif not isinstance(error, CommandFailed | NoEffectError):
            self._is_unknown = True
        failure = fault_results.Failure(target=where, error=reason)
        if failure not in self.errors:  # an unreachable host fails at every step
            self.errors.append(failure)
            self.answer["errors"] = self.errors
            self.listener.warn(f"{where}: {reason}")

    def succeeded(self, by_host: Mapping[str, T | Exception]) -> dict[str, T]:
        """Record the errors in `by_host`, and return the successful results."""
        results, failed = split_results(by_host)
        for name, error in failed.items():
            self.fail(name, error)
        return results

    def ask(self, hosts: Iterable[Host], request: Request[T], default: T) -> dict[str, T]:
        """Return the hosts' replies and record any errors. Unprovisioned hosts get `default`."""

        def call(host: Host) -> T:
            with ignore_unprovisioned():
                return self.hosts.call(host, request)
            return default

        return self.succeeded(self.hosts.each(call, hosts))

    def end_faults(self, hosts: Iterable[Host], request: Request[Ending]) -> dict[str, Ending]:
        return self.ask(hosts, request, Ending(ended=[], left=[]))

    def end_faults_everywhere(self, request: Request[Ending]) -> dict[str, Ending]:
        """End faults on all of the cluster's hosts, including any that the inventory lacks.

        It must always be possible to heal a fault, so a difference only causes a warning. Connect
        with `may_differ` first. Afterward, `hosts` includes the additional hosts.
        """
        inventory = self.hosts.inventory
        endings = self.end_faults(inventory.hosts, request)
        self.mismatch = self.hosts.mismatch()
        if self.mismatch:
            self.listener.warn(f"warning: {self.mismatch}")
        host_rosters = rosters.current(inventory, self.hosts.rosters).values()
        members = (host for roster in host_rosters for host in roster.members)
        if unlisted := rosters.unlisted(inventory, members):
            self.hosts.close()
            self.connect(inventory.with_hosts(unlisted), may_differ=True)
            endings |= self.end_faults(unlisted, request)
        return endings

    def result(self) -> Result[A]:
        reason = " ".join(f"{e['target']}: {sentence(e['error'])}" for e in self.errors)
        return Result(self.answer, (), reason, reason if self._is_unknown else "")


class Injection(FaultReport[S]):
    """Injects a fault into the targets that a command selects.

    Raises UsageError if the options are invalid or the cluster does not support the fault.
    """

    def __init__(self, request: FaultCall, kind: Kind, answer: S) -> None:
        super().__init__(request.listener, answer)
        if reason := kind.refusal(request.inventory):
            raise UsageError(f"{kind.name}: {reason}")
        self.targets, seed = select(request, kind.program)
        if self.targets[0].is_client and not kind.targets_clients:
            raise UsageError(f"`{kind.name}` cannot target a client. Use `pause` or `kill`.")
        # If word counting is disabled, a program named redis belongs to the user.
        self.kind = kind.on(self.targets[0].program) if request.inventory.has_word_count else kind
        self.connect(request.inventory)
        self.shared_id = self.kind.id(secrets.token_hex(3))  # for a fault that affects whole hosts
        if seed is not None:
            answer["seed"] = seed
            self.say(f"Picked a random target. Use --random --seed {seed} to pick it again.")

    def order(self, target: Target, plan: FaultPlan, seconds: float) -> StartFault:
        if self.kind.program == HOST:
            # The fault's unique ID is used as its target name. Otherwise, it would replace any
            # earlier fault that has the same target.
            return plan.request(self.kind, self.shared_id, self.shared_id, seconds)
        fault_id = self.kind.id(target.name, secrets.token_hex(3))
        return plan.request(self.kind, fault_id, target.name, seconds)

    def send(self, orders: Mapping[Target, StartFault]) -> dict[Target, Any]:
        """Send the fault requests, and return the result for each target that succeeded."""
        self.sent += [order.id for order in orders.values() if order.seconds]
        return self.each(lambda target: self.hosts.call(target.host, orders[target]), orders)

    def each(self, work: Callable[[Target], T], targets: Collection[Target]) -> dict[Target, T]:
        """Call `work` for each target, recording errors and returning the successful results.

        Hosts are handled in parallel. Targets on the same host are handled one at a time.
        """
        outcomes: dict[Target, T | Exception] = {}

        def attempt(host: Host) -> None:
            for target in (one for one in targets if one.host == host):
                try:
                    outcomes[target] = work(target)
                except Exception as error:
                    outcomes[target] = error

        self.hosts.each(attempt, dict.fromkeys(target.host for target in targets))
        results = self.succeeded({target.label: outcomes[target] for target in targets})
        return {target: results[target.label] for target in targets if target.label in results}

    def show_worker_hint(self) -> None:
        """Tell a human reader how to see the fault's effect, or that the workers are idle."""
        target = self.targets[0]
        if not self.listener.is_person or target.is_own or target.program != "worker":
            return
        if job_may_be_running(self.hosts):
            self.say("Run `fab status` to see each worker's throughput.")
        else:
            self.say("No job is running, so the workers are idle. Start one with `fab start-job`.")


class LastingInjection(Injection[fault_results.StartedFault]):
    """Injects a fault that stays active until a deadline."""

    def __init__(self, request: FaultCall, kind: Kind) -> None:
        super().__init__(
            request, kind, fault_results.StartedFault(faults=[], dry_run=request.dry_run)
        )
        self.seconds = request.seconds
        self.begun: dict[Target, Any] = {}  # the return value of `prepare` for each target

    def begin(self, plans: Mapping[Target, FaultPlan]) -> None:
        orders = {target: self.order(target, one, self.seconds) for target, one in plans.items()}
        if not (dry_run := self.answer["dry_run"]):
            self.begun = self.send(orders)
        for target in orders if dry_run else self.begun:
            order = orders[target]
            self.answer["faults"].append(entry(order, target.host.name))
            state = f"would be {order.text}" if dry_run else order.text
            preposition = "within" if self.kind.firings else "for"
            self.say(f"{target.label}: {state} {preposition} {self.seconds:g} s")

    def finish(self) -> Result[fault_results.StartedFault]:
        """Print how to heal the fault early, and return the result."""
        if self.begun:
            first, *more = self.begun
            process = f" --process {first.program}" if self.kind.program == ANY else ""
            options = "" if more else f" {first.options}"
            self.say(heal_hint(self.seconds, f"{self.kind.ends}{process}{options}"))
            self.show_worker_hint()
        return self.result()


def heal_hint(seconds: float, command: str) -> str:
    """Return the message that says when a fault expires and how to heal it early."""
    return f"The fault expires in {seconds:g} s. Run `fab {command}` to end it now."


def entry(order: StartFault, host: str) -> fault_results.Lasting:
    return fault_results.Lasting(
        id=order.id, fault=order.kind, host=host, target=order.target, seconds_left=order.seconds
    )


def begin(request: FaultCall, kind: Kind, plan: PlanOf) -> Result[fault_results.StartedFault]:
    """Inject a timed fault into each target."""
    with LastingInjection(request, kind) as fault:
        fault.begin({target: plan(target) for target in fault.targets})
        return fault.finish()


def inject_once(request: FaultCall, kind: Kind, plan: PlanOf) -> Result[fault_results.KillResult]:
    """Inject a one-shot fault, such as a kill, into each target.

    The fault's `prepare` method must return the target's PID and start time.
    """
    with Injection(
        request, kind, fault_results.KillResult(killed=[], dry_run=request.dry_run)
    ) as fault:
        orders = {target: fault.order(target, plan(target), 0.0) for target in fault.targets}
        if request.dry_run:
            for target, order in orders.items():
                fault.say(f"{target.label}: would be {order.text}")
            return fault.result()
        processes = fault.send(orders)
        for target, (pid, _) in processes.items():
            fault.answer["killed"].append(target.hit(pid))
            fault.say(f"{target.label}: process {pid} {orders[target].text}, restarting")
        if processes:
            fault.show_worker_hint()
        return fault.result()


def end(request: FaultCall, kind: Kind, *others: Kind) -> Result[fault_results.EndedFault]:
    """Heal faults of the given kinds on the selected targets (default: all targets).

    Each kind includes its program-specific variants, so `pause` also covers `pause-worker`.
    """
    report = FaultReport(request.listener, fault_results.EndedFault(healed=[]))
    affected, names = named_hosts(request.inventory, "--host", request.host), None
    if request.process or request.worker is not None or kind.program not in (ANY, HOST):
        targets, _ = select(request._replace(all=True), kind.program, with_extra=True)
        affected = list(dict.fromkeys(target.host for target in targets))
        names = [target.name for target in targets]
    if request.dry_run:
        where = format_list(host.name for host in affected)
        report.say(f"Would heal {kind.name} faults on {where}.")
        return report.result()
    ending = EndFaults(kinds=[name for one in (kind, *others) for name in one.names], targets=names)
    with report.connect(request.inventory, may_differ=True):
        if request.host is None:
            by_host = report.end_faults_everywhere(ending)
        else:
            by_host = report.end_faults(affected, ending)
    report_vanished(report, by_host)
    for host, result in by_host.items():
        for fault in result["ended"]:
            report.answer["healed"].append(fault["id"])
            report.say(f"{_label(host, fault)}: no longer {fault['text']}")
        meant_to_start = kind.effect == "stops" and (names or result["ended"])
        for left in result["left"]:
            if meant_to_start and left["keeps_down"] == ALL_PROGRAMS:
                report.fail(host, NoEffectError("The host is powered off. Run `fab power-on`."))
            elif names is None or left["target"] in names:
                request.listener.warn(
                    f"{_label(host, left)} still has another fault ({left['text']}). Run"
                    f" `fab heal --only {left['id']}` to end it."
                )
    if not report.answer["healed"] and not report.errors:
        report.say(f"No matching {kind.name} fault is active, so there is nothing to heal.")
    return report.result()


def report_vanished(
    report: FaultReport[fault_results.EndedFault] | FaultReport[fault_results.HealResult],
    endings: Mapping[str, Ending],
) -> None:
    """Warn about the faults that did not need healing, because they had already disappeared."""
    for host, ending in endings.items():
        for fault in ending.get("vanished", ()):
            reason = fault["vanished"]["reason"]
            gone = fault_results.Disappeared(id=fault["id"], host=host, reason=reason)
            report.answer.setdefault("vanished", []).append(gone)
            last_seen = fault["ended"] or fault["began"]
            report.listener.warn(
                f"{host}: {fault['id']} ({fault['text']}) ended early, after"
                f" {max(0, last_seen - fault['began']):.0f} s, because {reason}."
            )


def _label(host: str, fault: ActiveFault) -> str:
    return host if fault["target"] == fault["id"] else f"{host} {fault['target']}"


def job_may_be_running(hosts: Hosts) -> bool:
    """Return True if any host is running a job, or cannot be reached to find out."""
    # Changing a job's files reopens it, which makes its manifest newer than its outcome.
    running = (
        'for job in */; do [ -e "$job/spec.json" ] &&'
        ' [ ! "$job/outcome.json" -nt "$job/manifest.jsonl" ] && echo "$job"; done; :'
    )

    def jobs(host: Host) -> str:
        command = f"cd {hosts.inventory.folder(host)}/jobs 2>/dev/null && {running}"
        return hosts.connector(host).run(command).stdout

    return any(hosts.each(jobs, hosts.inventory.origins).values())
