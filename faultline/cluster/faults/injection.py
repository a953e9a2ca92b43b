"""Inject a timed or one-shot fault into the targets that a command selects."""

from __future__ import annotations

import secrets
from collections.abc import Callable, Collection, Mapping
from typing import Any, TypeVar

from faultline.cluster.faults.fault_call import FaultCall
from faultline.cluster.faults.fault_report import FaultReport
from faultline.cluster.faults.fault_results import KillResult, Lasting, Seeded, StartedFault
from faultline.cluster.faults.kind import ANY, HOST, FaultPlan, Kind
from faultline.cluster.faults.targets import Target, hosts_of, select
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.result import Result
from provision.agent.faults.engine import StartFault
from provision.agent.faults.word_count_faults import HasRunningJob
from provision.agent.traits import Trait
from provision.connect.hosts import Hosts, split_results
from provision.inventory.schema import Host

S = TypeVar("S", bound=Seeded)
T = TypeVar("T")
#: A function that returns the fault to inject into a target.
Planner = Callable[[Target], FaultPlan]

#: The length of the random part of a fault's ID. Each byte becomes two hexadecimal digits.
TAG_BYTES = 3
#: The traits that do not apply to a test's clients, because supervisord does not run them.
SUPERVISED_TRAITS = (Trait.RESTARTS, Trait.KEEPS_DOWN)


def inject_timed(call: FaultCall, kind: Kind, plan_for: Planner) -> Result[StartedFault]:
    """Inject a fault into each target, to be healed automatically when --for expires."""
    with TimedInjection(call, kind) as injection:
        injection.start({target: plan_for(target) for target in injection.targets})
        return injection.finish()


def inject_once(call: FaultCall, kind: Kind, plan_for: Planner) -> Result[KillResult]:
    """Inject a one-shot fault, such as a kill, into each target.

    The fault's `prepare` method must return the target's PID and start time.
    """
    answer = KillResult(killed=[], dry_run=call.dry_run)
    with Injection(call, kind, answer) as injection:
        requests = {
            target: injection.build_request(target, plan_for(target), seconds=0.0)
            for target in injection.targets
        }
        if call.dry_run:
            for target, request in requests.items():
                injection.say(f"{target.label}: would be {request.text}")
            return injection.result()

        killed_processes = injection.send(requests)
        for target, (pid, _start_time) in killed_processes.items():
            answer["killed"].append(target.hit(pid))
            injection.say(f"{target.label}: process {pid} {requests[target].text}, restarting")

        if killed_processes:
            injection.show_worker_hint()
        return injection.result()


class Injection(FaultReport[S]):
    """Injects a fault into the targets that a command selects. Use it as a context manager.

    Raises UsageError if the options are invalid or the cluster does not support the fault.
    """

    def __init__(self, call: FaultCall, kind: Kind, answer: S) -> None:
        super().__init__(call.listener, answer)
        if reason := kind.refusal(call.inventory):
            raise UsageError(f"{kind.name}: {reason}")

        self.targets, seed = select(call, kind.program)
        first_target = self.targets[0]  # the targets are all of the same type
        if first_target.is_client and not kind.targets_clients:
            raise UsageError(
                f"`{kind.name}` cannot target a client. Use `pause`, `kill` or `skew-clock`."
            )

        # Variants such as `kill-redis` are for the word count's own programs. Without a word count,
        # a program named redis belongs to the user.
        if call.inventory.has_word_count:
            self.kind = kind.variant_for(first_target.program)
        else:
            self.kind = kind

        #: The ID that all hosts use if the fault affects whole hosts.
        self.shared_id = self.kind.id(new_tag())

        self.connect(call.inventory)
        if seed is not None:
            answer["seed"] = seed
            self.say(f"Picked a random target. Use --random --seed {seed} to pick it again.")

    def build_request(self, target: Target, plan: FaultPlan, seconds: float) -> StartFault:
        """Return the request that injects a planned fault into a target for `seconds`."""
        if self.kind.program == HOST:
            # The fault's unique ID is used as its target name. Otherwise, it would replace any
            # earlier fault that has the same target.
            fault_id = self.shared_id
            target_name = self.shared_id
        else:
            fault_id = self.kind.id(target.name, new_tag())
            target_name = target.name

        request = plan.to_request(self.kind, fault_id, target_name, seconds)
        if target.is_client:
            request.traits = [trait for trait in request.traits if trait not in SUPERVISED_TRAITS]
        return request

    def send(self, requests: Mapping[Target, StartFault]) -> dict[Target, Any]:
        """Send each target's request to its host, and return the replies of those that succeeded.

        A reply is whatever the fault's `prepare` method returned on the host.
        """

        def send_to(target: Target) -> object:
            return self.hosts.call(target.host, requests[target])

        # A one-shot fault has no duration, so it leaves nothing to heal after Ctrl-C.
        timed_requests = [request for request in requests.values() if request.seconds]
        self.sent_fault_ids += [request.id for request in timed_requests]
        return self.for_each(send_to, requests)

    def for_each(self, work: Callable[[Target], T], targets: Collection[Target]) -> dict[Target, T]:
        """Call `work` for each target, recording errors and returning the successful results.

        Hosts are handled in parallel. Targets on the same host are handled one at a time.
        """
        results: dict[Target, T] = {}
        errors: dict[Target, Exception] = {}

        def work_on_host(host: Host) -> None:
            targets_on_host = [target for target in targets if target.host == host]
            for target in targets_on_host:
                try:
                    results[target] = work(target)
                except Exception as error:
                    errors[target] = error

        self.hosts.each(work_on_host, hosts_of(targets))

        # The threads finish in any order, so go back to the order of `targets`.
        self.fail_each({target.label: errors[target] for target in targets if target in errors})
        return {target: results[target] for target in targets if target not in errors}

    def show_worker_hint(self) -> None:
        """Tell a human reader how to see the fault's effect, or that the workers are idle."""
        target = self.targets[0]
        is_word_count_worker = target.program == "worker" and not target.is_user_program
        if not self.listener.is_person or not is_word_count_worker:
            return

        if job_may_be_running(self.hosts):
            self.say("Run `fab status` to see each worker's throughput.")
        else:
            self.say("No job is running, so the workers are idle. Start one with `fab start-job`.")


class TimedInjection(Injection[StartedFault]):
    """Injects a fault that stays active until a deadline. Call `start`, and then `finish`."""

    def __init__(self, call: FaultCall, kind: Kind) -> None:
        super().__init__(call, kind, StartedFault(faults=[], dry_run=call.dry_run))
        self.seconds = call.seconds
        self.dry_run = call.dry_run
        #: The targets on which the fault is active, each with its host's reply (see `send`).
        self.active: dict[Target, Any] = {}

    def start(self, plans: Mapping[Target, FaultPlan]) -> None:
        """Inject each target's fault, or only describe it in a dry run."""
        requests = {
            target: self.build_request(target, plan, self.seconds) for target, plan in plans.items()
        }
        if self.dry_run:
            for target, request in requests.items():
                self._report_fault(target, request)
            return

        self.active = self.send(requests)
        for target in self.active:
            self._report_fault(target, requests[target])

    def _report_fault(self, target: Target, request: StartFault) -> None:
        self.answer["faults"].append(result_entry(request, target.host))

        state = f"would be {request.text}" if self.dry_run else request.text
        # A fault that is armed first, such as a crash point, can fire at any time until it expires.
        preposition = "within" if self.kind.firings else "for"
        self.say(f"{target.label}: {state} {preposition} {self.seconds:g} s")

    def finish(self) -> Result[StartedFault]:
        """Tell the user how to heal the fault early, and return the result."""
        if self.active:
            self.say(heal_hint(self.seconds, self._healing_command()))
            self.show_worker_hint()
        return self.result()

    def _healing_command(self) -> str:
        """Return the command that heals the active faults, such as "resume-worker"."""
        targets = list(self.active)
        command = self.kind.ends
        if self.kind.program == ANY and not self.kind.process:
            command += f" --process {targets[0].program}"
        if len(targets) == 1:
            command += f" {targets[0].selecting_options}"
        return command


def new_tag() -> str:
    """Return random hexadecimal digits that make a fault's ID unique."""
    return secrets.token_hex(TAG_BYTES)


def result_entry(request: StartFault, host: Host) -> Lasting:
    """Describe a timed fault on one host, for the `faults` list of a command's result."""
    return Lasting(
        id=request.id,
        fault=request.kind,
        traits=request.traits,
        host=host.name,
        target=request.target,
        seconds_left=request.seconds,
    )


def heal_hint(seconds: float, command: str) -> str:
    """Return the message that says when a fault expires and how to heal it early."""
    return f"The fault expires in {seconds:g} s. Run `fab {command}` to end it now."


def job_may_be_running(hosts: Hosts) -> bool:
    """Return True if any host is running a job, or cannot be reached to find out."""
    outcomes = hosts.each(lambda host: hosts.call(host, HasRunningJob()), hosts.inventory.origins)
    is_running, errors = split_results(outcomes)
    return bool(errors) or any(is_running.values())
