"""Begin a fault on processes, inject one that is over at once, or end the faults of a kind."""

from __future__ import annotations

import secrets
from collections.abc import Callable, Iterable, Mapping
from typing import Self, TypeVar

from faultline.faults import remote
from faultline.faults.answers import Begun, Ended, Hit, Killed, Lasting
from provision.agent.faults.engine import FaultRequest
from faultline.faults.kind import ANY, HOST, FaultCommands, Kind
from faultline.faults.options import FaultCall
from faultline.faults.report import A, FaultReport
from faultline.faults.targets import Target, select
from provision.connect.contract import Connector
from provision.connect.hosts import Hosts, results_or_raise
from provision.inventory.model import Host
from provision.named_inventory import named_hosts
from provision.reporting.exit_codes import UsageError
from provision.reporting.result import Result

T = TypeVar("T")
CommandsOf = Callable[[Target], FaultCommands]


class Injection(FaultReport[A]):
    """A fault on the targets of a request. A context manager: it closes its connections.

    Raises UsageError.
    """

    def __init__(self, request: FaultCall, kind: Kind, answer: A) -> None:
        super().__init__(request.listener, answer)
        if reason := kind.refusal(request.inventory):
            raise UsageError(f"{kind.name}: {reason}")
        self.targets, seed = select(request, kind.program)
        # Where nothing counts, a program named redis is the user's own.
        self.kind = kind.on(self.targets[0].program) if request.inventory.cluster.counting else kind
        self.hosts = Hosts(request.inventory)
        if seed is not None:
            answer["seed"] = seed
            self.say(f"chosen at random; repeat it with: --random --seed {seed}")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.hosts.close()

    def order(self, target: Target, commands: FaultCommands, seconds: float) -> FaultRequest:
        """Return the order to a host to begin the fault; with 0 seconds it is over at once."""
        name = self.kind.id(target.name, secrets.token_hex(3))
        return FaultRequest(
            name, self.kind.name, target.name, seconds=seconds, **commands._asdict()
        )

    def each(
        self, work: Callable[[Connector, Target], T], targets: Iterable[Target]
    ) -> dict[Target, T]:
        """Call `work` for each target, hosts in parallel and a host's targets in turn.

        Return the results of the targets that have one, and note the errors of the others.
        """
        by_host: dict[Host, list[Target]] = {}
        for target in targets:
            by_host.setdefault(target.host, []).append(target)

        def attempt(target: Target) -> tuple[Target, T | Exception]:
            try:
                return target, work(self.hosts.connector(target.host), target)
            except Exception as error:
                return target, error

        found = self.hosts.each(lambda host: list(map(attempt, by_host[host])), by_host)
        results = {}
        for pairs in results_or_raise(found).values():
            for target, result in pairs:
                if isinstance(result, Exception):
                    self.fail(target.label, result)
                else:
                    results[target] = result
        return results

    def tell_of_work(self) -> None:
        """Tell people, not programs, where the effect on workers shows, or that they are idle."""
        if not self.listener.is_person or self.targets[0].program != "worker":
            return
        if remote.may_count(self.hosts):
            self.say("see each worker's speed: fab status")
        else:
            self.say("no job is running, so workers have nothing to count: fab start-job")


class LastingInjection(Injection[Begun]):
    """A fault with a deadline."""

    def __init__(self, request: FaultCall, kind: Kind) -> None:
        super().__init__(request, kind, Begun(faults=[], dry_run=request.dry_run))
        self.seconds = request.seconds
        self.begun: dict[Target, str] = {}  # with the output of its `before`

    def begin(self, commands: Mapping[Target, FaultCommands]) -> None:
        orders = {target: self.order(target, one, self.seconds) for target, one in commands.items()}
        if not (dry_run := self.answer["dry_run"]):
            self.begun = self.each(lambda to, t: remote.begin(to, t.folder, orders[t]), orders)
        for target in orders if dry_run else self.begun:
            order = orders[target]
            self.answer["faults"].append(entry(order, target.host.name))
            self.say(f"{target.label}: {'would be ' * dry_run}{order.text} for {self.seconds:g} s")
            if dry_run:
                self.say(f"  would run: {order.apply}\n  and at the end: {order.heal}")

    def finish(self) -> Result[Begun]:
        """Say how to end it sooner, and return the result."""
        if self.begun:
            first, *more = self.begun
            process = f" --process {first.name}" * (self.kind.program == ANY)
            options = "" if more else f" {first.options}"
            self.say(f"ends by itself; sooner with: fab {self.kind.ends}{process}{options}")
            self.tell_of_work()
        return self.result()


def entry(order: FaultRequest, host: str) -> Lasting:
    return Lasting(
        id=order.id, fault=order.fault, host=host, target=order.target, seconds_left=order.seconds
    )


def begin(request: FaultCall, kind: Kind, commands: CommandsOf) -> Result[Begun]:
    """Begin a fault with a deadline on each target."""
    with LastingInjection(request, kind) as fault:
        fault.begin({target: commands(target) for target in fault.targets})
        return fault.finish()


def inject_once(request: FaultCall, kind: Kind, commands: CommandsOf) -> Result[Killed]:
    """Inject a fault that is over at once. Its `before` has to identify the process."""
    with Injection(request, kind, Killed(killed=[], dry_run=request.dry_run)) as fault:
        orders = {target: fault.order(target, commands(target), 0.0) for target in fault.targets}
        if request.dry_run:
            for target, order in orders.items():
                fault.say(f"{target.label}: would be {order.text}")
            return fault.result()
        processes = fault.each(lambda to, t: remote.begin(to, t.folder, orders[t]), orders)
        for target, process in processes.items():
            pid = int(process.split()[0])
            fault.answer["killed"].append(Hit(host=target.host.name, target=target.name, pid=pid))
            fault.say(f"{target.label}: process {pid} {orders[target].text}; it is started again")
        if processes:
            fault.tell_of_work()
        return fault.result()


def end(request: FaultCall, kind: Kind, *others: Kind) -> Result[Ended]:
    """End the faults of these kinds and their short forms on the named targets, or on all."""
    report = FaultReport(request.listener, Ended(healed=[]))
    affected, named = named_hosts(request.inventory, "--host", request.host), None
    if request.process or kind.program not in (ANY, HOST):
        targets, _ = select(request._replace(all=True), kind.program)
        affected = list(dict.fromkeys(target.host for target in targets))
        named = {(target.host.name, target.name) for target in targets}
    if request.dry_run:
        report.say(f"would end {kind.name} on {', '.join(host.name for host in affected)}")
        return report.result()

    def matches(fault: remote.InForce) -> bool:
        is_named = named is None or (fault["host"], fault["target"]) in named
        return is_named and any(fault["fault"] in one.names for one in (kind, *others))

    with Hosts(request.inventory) as hosts:
        by_host = report.succeeded(remote.end_matching(hosts, affected, matches))
    for fault in (fault for ending in by_host.values() for fault in ending.ended):
        report.answer["healed"].append(fault["id"])
        target = "" if fault["target"] == fault["id"] else f" {fault['target']}"
        report.say(f"{fault['host']}{target}: no longer {fault['text']}")
    if not report.answer["healed"] and not report.errors:
        report.say(f"no {kind.name} is in force there: nothing to end")
    return report.result()
