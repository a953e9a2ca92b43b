"""The workload of `chaos(clients=...)`: the user's clients run against freshly started programs."""

from __future__ import annotations

import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import ClassVar, NoReturn, cast

from faultline.cluster.commands.command import Error, Options
from faultline.cluster.dispatch.core_cluster import CoreCluster
from faultline.cluster.runs.record_history import keep_history
from faultline.cluster.runs.run_folders import RunFolders
from faultline.history.availability import AVAILABILITY, with_availability
from faultline.history.checker import judge
from faultline.history.circumstances import (
    NO_RECOVERY,
    PROGRAM_EXITS,
    SETUP,
    STOPPED_CLIENTS,
    Circumstances,
)
from faultline.history.modeling.model_runner import ModelClass
from faultline.history.operation import CALL, OK, UNKNOWN, Operation, read
from faultline.history.recorded_run import RecordedRun
from faultline.history.recording import History, wall_clock
from faultline.history.verdict import INVALID, Verdict
from faultline.testing.chaos.aftermath import find_exits, program_hosts
from faultline.testing.chaos.nemesis import Show
from faultline.testing.chaos.roles import NEW_LEADER, resolved
from faultline.testing.chaos.rules import Aftermath, first_request, including
from faultline.testing.chaos.scenario import SCENARIO, Scenario, Step
from faultline.testing.chaos.scenario_runner import InCaller, Played
from faultline.testing.chaos.search.leaders import FindLeader, Leaders, watching
from faultline.testing.chaos.search.user_check import (
    Check,
    CheckOutcome,
    FinishedHistory,
    run_check,
)
from faultline.testing.clients.block import ClientPlan, Clients, run_clients
from faultline.testing.clients.client_handle import Client, ClientError
from faultline.testing.clients.client_process import ClientHistory, Host
from faultline.testing.fixture_environment import current_test
from faultline.testing.saved_runs import read_logs, run_name
from faultline_common.wording import sentence
from provision.agent.programs.capture import stamped
from provision.inventory.schema import Inventory

#: The subdirectory of a shrunk run that contains the run that failed first.
ORIGINAL = "original"
#: How long a step waits for the hosts to agree on a leader while a condition may prevent that.
AGREEMENT_SECONDS = 3.0
#: How long a step waits for a new leader once the earlier faults are over.
ELECTION_SECONDS = 1.0
#: The shortest pause between two checks of a run in progress, in seconds. The pauses grow with the
#: history, so that the checks take no more than this share of a core.
CHECK_SECONDS = 1.5
CHECK_SHARE = 0.04
#: The time limit of such a check.
QUICK_CHECK_SECONDS = 0.2
#: The anomalies that no later operation can explain. Any other needs the final reads.
FINAL_ANOMALIES = frozenset(("not-linearizable", "duplicated", "unexpected"))
Setup = Callable[[ClientHistory, Host], object]


@dataclass(frozen=True)
class UserClients:
    """The `Workload` of `chaos(clients=...)`.

    ``availability`` has the arguments of `judge_availability`, or is empty. ``in_caller`` is set in
    a forked worker.
    """

    starts_programs: ClassVar[bool] = True

    cluster: CoreCluster
    inventory: Inventory
    clients: ClientPlan
    leader: FindLeader | None = None
    setup: Setup | None = None
    model: ModelClass | None = None
    check: Check | None = None
    availability: Options = field(default_factory=dict)
    in_caller: InCaller | None = None

    @property
    def timeout(self) -> float:
        """How long the system may take to recover, in seconds."""
        return float(max(self.clients.timeout, self.availability.get("within", 0) + 1))

    def in_worker(
        self, inventory: Inventory, in_caller: InCaller
    ) -> AbstractContextManager[UserClients]:
        return nullcontext(replace(self, inventory=inventory, in_caller=in_caller))

    def call_check(self, history_lines: str, circumstances: Circumstances) -> CheckOutcome:
        """Call the user's check in the test's process, where its side effects belong."""
        __tracebackhide__ = True
        if self.check is None:
            return CheckOutcome()
        if self.in_caller:
            outcome = self.in_caller(UserClients.call_check, history_lines, circumstances)
            return cast(CheckOutcome, outcome)
        return run_check(self.check, FinishedHistory(history_lines, circumstances))

    def prepare(self, scenario: Scenario, show: Show) -> ClientLoad:
        """Restart the programs with empty directories. Raises Error if they do not start."""
        __tracebackhide__ = True
        self.cluster.heal(all=True, force=True)
        since = wall_clock()
        if test := current_test():
            test.reset = since
        self.cluster.restart(empty=True, setup=True)
        return ClientLoad(self, scenario, since, show)

    def restore(self) -> None:
        self.cluster.heal(all=True)
        self.cluster.restart(setup=True)  # `prepare` may have stopped the programs

    def save(self, played: Played, seed: int | None) -> Path:
        return keep_history(
            self.inventory,
            run_name(self.clients.function),
            played.operations,
            played.verdict,
            {**played.files, SCENARIO: played.scenario.dump()},
            seed=seed,
            **played.facts,
        )

    def keep_smallest(self, scenario: Scenario, smallest: Path, original: Path) -> Path:  # noqa: ARG002
        """Move the original run into the smallest one, which is reported in its place."""
        if smallest != original:
            with RunFolders(self.inventory.runs.folder).as_owner():
                original.rename(smallest / ORIGINAL)
        return smallest


class ClientLoad:
    """The clients' `Load` in one run. The programs were restarted at the Unix time ``since``."""

    _log_folder: Path  # where the clients write their output while they are running

    def __init__(self, workload: UserClients, scenario: Scenario, since: float, show: Show) -> None:
        self.history = History()  # the steps are not saved with the clients' operations
        self.since = since
        self._workload = workload
        self._cluster = workload.cluster
        self._inventory = workload.inventory
        self._plan = workload.clients
        self._scenario = scenario
        self._show = show
        self._clients = Clients(self._cluster, self._plan.hosts_by_client, self._plan.no_answer)
        self._clients._tests_restarts = True
        self.requests: History = self._clients
        self._began = since
        self._client_block = ExitStack()
        self._processes: Sequence[Client] = ()
        self._leaders: Leaders | None = None
        self._elections_seen = 1  # as of the previous step, counting the first leader as one
        self._gaps: list[str] = []
        self._error: Error | None = None
        self._checked = CheckOutcome()
        self._logs: dict[str, str] = {}

    @contextmanager
    def running(self) -> Iterator[None]:
        """Run the setup and watch the leader. If a client fails, keep its error for later."""
        __tracebackhide__ = True
        with tempfile.TemporaryDirectory(prefix="faultline-") as folder:
            self._log_folder = Path(folder)
            if self._workload.setup:
                self._set_up(self._workload.setup)
            with self._watching_the_leader():
                try:
                    with self._client_block:
                        yield
                except ClientError as error:
                    self._gaps = ["a client failed"]
                    self._error = error
            for log in self._log_folder.iterdir():
                self._logs[log.name] = log.read_text(errors="replace")

    def _set_up(self, setup: Setup) -> None:
        """Run the user's setup as a client on the first host. Raises Error if it fails."""
        __tracebackhide__ = True
        first_host = next(iter(self._plan.hosts_by_client.values()))
        function = partial(_call_setup, setup)
        plan = replace(self._plan, function=function, hosts_by_client={SETUP: first_host})
        block = run_clients(self._cluster, self._inventory, plan, self._clients, self._log_folder)

        # The setup takes the place of a client's final reads, so it runs as the block exits.
        with block as processes:
            setup_process = processes[0]
        if setup_process.has_hung:
            raise Error(f"setup did not finish within {plan.timeout:g} s. Pass a longer `timeout`.")
        _require_answers(list(self._clients))

    @contextmanager
    def _watching_the_leader(self) -> Iterator[None]:
        """Wait for the first leader, if the system has one, and log every election."""
        __tracebackhide__ = True
        find = self._workload.leader
        if not find:
            yield
            return
        steps = self._scenario.steps
        with watching(self._cluster, self._inventory, self._plan, find, steps) as leaders:
            self._show("waiting for a leader")
            leaders.await_first(self._inventory.cluster.ready_seconds)
            self._leaders = leaders
            yield
            leaders.check()
            leaders.update()
        lines = [stamped(at, f"{host} is now the leader\n") for at, host in leaders.elections]
        self._logs["leader.log"] = "".join(lines)

    def begin(self) -> float:
        """Start the clients. The scenario starts with their first operation."""
        __tracebackhide__ = True
        self._processes = self._client_block.enter_context(
            run_clients(self._cluster, self._inventory, self._plan, self._clients, self._log_folder)
        )
        began = first_request(read(self._clients.lines()), self._plan.hosts_by_client)
        self._began = min(began, self.history.now())
        return self._began

    def work(self, until: float, stop: threading.Event) -> None:  # noqa: ARG002
        """Check the run while the clients work, and end its faults once it has a violation.

        The verdict still comes from the full check, after the final reads.
        """
        pause = CHECK_SECONDS
        while not stop.wait(pause):
            cpu_before = time.thread_time()
            if self._has_violation_so_far():
                self._show("ending the run early, because it has a violation")
                stop.set()
            pause = max(CHECK_SECONDS, (time.thread_time() - cpu_before) / CHECK_SHARE)

    def _has_violation_so_far(self) -> bool:
        if PROGRAM_EXITS not in self._plan.allow:
            exits = find_exits(self._cluster, program_hosts(self._inventory), self._began)
            if exits.unexpected:
                return True

        operations = read(self._clients.lines())
        verdict = judge(operations, QUICK_CHECK_SECONDS, model=self._workload.model)
        return not FINAL_ANOMALIES.isdisjoint(verdict.anomalies)

    def aim(self, step: Step, busy_seconds: float, stop: threading.Event) -> Step | None:
        """Wait until a step can run, and return it with host names in place of its roles.

        Return None if the step targets a new leader, and none is elected in time.
        """
        leaders = self._leaders
        if leaders is None:
            return _without_measuring(step)

        if NEW_LEADER in step.run:
            timeout = busy_seconds + ELECTION_SECONDS
            was_elected = leaders.await_election(self._elections_seen, timeout, stop)
            if not was_elected:
                return None
        elif busy_seconds <= 0 and not step.event:  # a new attack begins, and need not hurry
            self._await_agreement(leaders, stop)

        aimed_step = resolved(step, leaders.update())
        self._elections_seen = len(leaders.elections)
        return _without_measuring(aimed_step)

    def _await_agreement(self, leaders: Leaders, stop: threading.Event) -> None:
        """Wait for a leader between two attacks. If there should be one but is not, end the run."""
        timeout = self._workload.timeout
        if self._scenario.conditions or NO_RECOVERY in self._plan.allow:
            leaders.await_agreement(AGREEMENT_SECONDS, stop)
        elif not leaders.await_agreement(timeout, stop) and not stop.is_set():
            self._gaps.append(f"the hosts did not agree on a leader for {timeout:g} s")
            stop.set()

    def finish(self, aftermath: Aftermath) -> None:
        """Keep the clients running until the system has recovered, or clearly will not."""
        self._show("waiting for the clients to recover and finish")
        refusing_hosts = {program.host for program in aftermath.readiness.refusing}
        self._clients._refusing_hosts = sorted(refusing_hosts)
        is_down = aftermath.readiness.not_ready and NO_RECOVERY not in self._plan.allow
        is_hopeless = is_down or aftermath.heal_error or self._gaps
        self._clients._await_recovery(self._processes, 0 if is_hopeless else self._workload.timeout)

    def recorded(self, aftermath: Aftermath) -> RecordedRun:
        """Return the clients' history. The findings of the user's check become circumstances."""
        __tracebackhide__ = True
        operations = read(self._clients.lines())
        circumstances = self._clients._circumstances(operations)
        # Damage is never healed, so the clients of a program that rejects it cannot recover.
        is_still_faulty = aftermath.heal_error or aftermath.readiness.refusing
        had_a_chance_to_recover = not (self._error or is_still_faulty)
        circumstances = replace(
            circumstances,
            clients=sorted(self._plan.hosts_by_client),
            gaps=[*self._gaps, *circumstances.gaps],
            allow=self._plan.allow,
            patience=self._workload.timeout / 2 if had_a_chance_to_recover else 0,
            needs_model=self._workload.check is None or self._workload.model is not None,
        )

        self._checked = self._run_check(circumstances)
        return RecordedRun(operations, including(self._checked.findings, circumstances))

    def check(self, recorded: RecordedRun) -> Verdict:
        model = self._workload.model
        verdict = judge(recorded.operations, model=model, **vars(recorded.circumstances))
        self._error = self._error or self._mistake(recorded, verdict) or self._checked.error
        return verdict

    def complete(self, played: Played, aftermath: Aftermath) -> Played:  # noqa: ARG002
        verdict = with_availability(played.verdict, played.operations, self._workload.availability)
        test = current_test()
        return replace(
            played,
            verdict=verdict,
            is_idle=played.is_idle and verdict.verdict != INVALID,
            facts={"test": test.test if test else "", AVAILABILITY: self._workload.availability},
            files=self._logs | read_logs(self._cluster, self._inventory, self.since),
            elections=self._leaders.elections if self._leaders else (),
            details=self._checked.details,
            error=self._error,
        )

    def _mistake(self, recorded: RecordedRun, verdict: Verdict) -> Error | None:
        """Return an error if the test itself is wrong, so that no later run could be valid."""
        if mistakes := [finding.reason for finding in verdict.findings if finding.is_mistake]:
            return Error(f"Cannot check the history: {sentence(mistakes[0])}")

        can_check_calls = self._workload.model or self._workload.check
        if CALL in recorded.kinds and not can_check_calls and verdict.verdict != INVALID:
            return Error(
                "The clients recorded calls, but there is nothing to check them against."
                " Pass a class as `model`, or a function as `check`."
            )
        return None

    def _run_check(self, circumstances: Circumstances) -> CheckOutcome:
        """Call the user's check, unless a client left the history incomplete.

        Such a run is never valid, and a check could mistake the missing operations for lost data.
        """
        __tracebackhide__ = True
        has_dropouts = self._clients._dropouts and STOPPED_CLIENTS not in self._plan.allow
        if self._error or has_dropouts:
            return CheckOutcome()
        return self._workload.call_check(self._clients.lines(), circumstances)


def _without_measuring(step: Step) -> Step:
    """Return the step with `--unmeasured`, if its command would otherwise measure its effect."""
    if step.kind and step.kind.measures:
        return replace(step, run=f"{step.run} --unmeasured")
    return step


def _call_setup(setup: Setup, history: ClientHistory, host: Host) -> object:
    """Run ``setup`` in place of a client's final reads. This runs on the host."""
    list(history.values())
    history.values = _refuse_values  # type: ignore[method-assign]
    return setup(history, host)


def _refuse_values() -> NoReturn:
    raise TypeError("setup cannot use history.values(). Choose the initial values yourself.")


def _require_answers(operations: Sequence[Operation]) -> None:
    """Raise Error if one of the setup's operations got no response, and no retry succeeded.

    The history suppresses such errors, but the clients must not start from an unknown state.
    """
    __tracebackhide__ = True
    unanswered: dict[str, Operation] = {}
    for operation in operations:
        request = str(replace(operation, result=UNKNOWN))  # this omits what it returned
        if operation.result == OK or operation.was_refused:
            unanswered.pop(request, None)
        else:
            unanswered[request] = operation

    if unanswered:
        operation = next(iter(unanswered.values()))
        raise Error(
            f"setup could not complete `{operation}`: {sentence(operation.error)}"
            " Make it wait for your programs, or retry the operation until it succeeds."
        )
