"""Lab 4's world: a client runs a whole job on one server, which can crash at any step."""

from __future__ import annotations

import math
from contextlib import suppress
from functools import partial
from typing import cast

from faultline.course.grader.sandbox.clients.client import PRINTED_WORDS, Client, Job
from faultline.course.grader.sandbox.search.actions import Action, Verb, driver_name
from faultline.course.grader.sandbox.search.simulation.simulated_processes import (
    Failure,
    Process,
    Unsearchable,
)
from faultline.course.grader.sandbox.search.worlds import world_events as events
from faultline.course.grader.sandbox.search.worlds.crashing_network import CrashingNetwork
from faultline.course.grader.sandbox.search.worlds.crashing_server import CrashingServer
from faultline.course.grader.sandbox.search.worlds.single_server_world import (
    HOST,
    SingleServerWorld,
)
from faultline.course.grader.sandbox.search.worlds.world import LOSSES, ChooseVerb, Setup
from faultline.course.lab_contract import (
    PATIENCE_SECONDS,
    STREAM,
    SingleServerSolution,
    describe_error,
    retry_while_down,
)
from faultline_common.reporting.formats import format_list
from faultline_common.wording import plural

CLIENT = driver_name(HOST)
#: How long an outage usually lasts, as in the "redis" test.
DOWNTIME_SECONDS = 1
#: The time that a step takes, so that polling without a pause soon sees a save or an outage end.
STEP_SECONDS = 0.005
#: The most characters to quote from what `top()` returned.
MAX_ANSWER_LENGTH = 200


class _ClientWithoutRestarts(Client):
    """The client of the "redis" test, except that the schedule decides when Redis restarts."""

    def __init__(self, job: Job, solution: SingleServerSolution) -> None:
        settings = job.settings._replace(downtime_seconds=DOWNTIME_SECONDS)
        super().__init__(job._replace(settings=settings), solution)

    def _restart_redis(self) -> None:
        pass


class RecoveryWorld(SingleServerWorld):
    """A world in which the client is scheduled too, from its first `add_file()` to its `top()`.

    A step ends as soon as its command has a reply. If Redis crashes before the process's next step,
    redis-py finds the connection closed and opens a new one, without raising an error.
    """

    server_type = CrashingServer
    _network: CrashingNetwork

    def __init__(self, setup: Setup, observer: events.Observer, *, is_patient: bool) -> None:
        self._server = cast("CrashingServer", setup.servers[HOST])
        super().__init__(setup, observer, is_patient=is_patient)
        self._is_connected = False
        self._has_called_top = False
        self._should_repeat_top = False
        #: What each call to `top()` returned or raised.
        self._answers: list[str] = []

    def _create_network(self) -> CrashingNetwork:
        return CrashingNetwork(self._server, self.clock, self._report)

    @classmethod
    def prepare(cls, setup: Setup) -> None:
        """Start without the Lua library if the submission loads it, so that it can be lost too."""
        with setup.new_world() as world, suppress(Unsearchable):
            world.run(lambda _: None, finish=False)

        server = setup.servers[HOST]
        if b"cmdstat_function|load" in server.ask("INFO", "commandstats"):
            server.restart(server.empty)
            server.ask("FUNCTION", "FLUSH")
            server.empty = server.save()

    def _drive(self, process: Process) -> None:
        solution = SingleServerSolution()
        solution.load()
        solution.connect()
        self._is_connected = True

        client = _ClientWithoutRestarts(self.setup.job, solution)
        process.has_running_children = self.has_running_workers
        client.run_batch([file.path for file in self.files])

        self._has_called_top = True
        self._answers.append(_ask_for_top(solution))
        process.main.wait(None, lambda: self._should_repeat_top)
        self._answers.append(_ask_for_top(solution))

    def _start_client(self) -> None:
        self._is_connected = False
        self._start_driver(HOST, is_ready=lambda _: self._is_connected)

    @property
    def _client(self) -> Process:
        return self.drivers[HOST]

    def _is_over(self) -> bool:
        return bool(self._answers) or not self._client.tasks

    def _live_workers(self) -> list[str]:
        """Return the workers that the client has forked, and that have not ended."""
        if self._client.forks > len(self.workers):
            self._register_workers(self._client)
        return [name for name in self.workers if not self._has_ended(name)]

    def _live_processes(self) -> list[str]:
        """Return the processes that can still take a step, even if they are asleep."""
        return [] if self._is_over() else [CLIENT, *self._live_workers()]

    def has_counted_everything(self) -> bool:
        """Return whether Redis has the final counts, whether or not they are saved."""
        return self.read(HOST) == self.expected()

    def has_running_workers(self) -> bool:
        return bool(self._live_workers())

    def is_waiting_for_top(self) -> bool:
        """Return whether the workers have come and gone."""
        return not self.has_running_workers() and bool(self.workers)

    def next_processes(self) -> list[str]:
        """Return the processes that can take a step now, or else the one that wakes up first."""
        wake_times = {name: self._wake_time(name) for name in self._live_processes()}
        earliest = min(wake_times.values(), default=math.inf)
        if earliest == math.inf:
            return []
        return [name for name, wake_time in wake_times.items() if wake_time == earliest]

    def _wake_time(self, name: str) -> float:
        process = self.processes.get(name)
        if not process or process.requests or process.is_runnable():
            return self.clock.monotonic()
        return min(task.wake_at for task in process.tasks)

    def is_busy(self, name: str) -> bool:
        """Return whether the client has yet to fork, or a worker is still awake."""
        if not self._can_step(name):
            return False
        if name == CLIENT:
            return not self._client.forks
        return self._wake_time(name) <= self.clock.monotonic()

    # These methods carry out actions.

    def _can_step(self, name: str) -> bool:
        return name in self._live_processes()

    def _step(self, name: str, choose_verb: ChooseVerb, thread: int) -> None:
        process = self._process(name)
        if not process.requests:
            process.wake()
        self._network.end_due_save()
        if not self._runner.advance(process):
            return

        self._send(name, choose_verb, thread)
        if not self.call_sites[len(self.actions) - 1].has_filler:
            self.clock.advance(STEP_SECONDS)

        verb = self.actions[-1].verb
        if verb is Verb.LOSE_REPLY:
            self._save()  # otherwise, it would make no difference that the command ran
        if verb in LOSSES:
            self._crash(DOWNTIME_SECONDS if verb is Verb.LOSE_REQUEST else 0)

        if process is self._client and self._has_called_top:
            self._runner.advance(process)  # a crash after its last command would come too late

    def _apply(self, action: Action) -> bool:
        if action.verb is Verb.KILL:
            return self._kill_spare_worker(action.subject)
        if action.subject != HOST or self._is_over():
            return False

        match action.verb:
            case Verb.SAVE if self._network.is_up():
                self._save()
            case Verb.CRASH:
                self._crash(downtime_seconds=0)
            case Verb.OUTAGE:
                self._crash(action.seconds or DOWNTIME_SECONDS)
            case Verb.ADD:
                return super()._apply(action)
            case _:
                return False
        return True

    def _kill_spare_worker(self, name: str) -> bool:
        """Kill a worker before it does anything, provided that another one is left."""
        workers = self._live_workers()
        if name not in workers or name in self.processes or len(workers) == 1:
            return False

        self._process(name)
        return self._kill(name)

    def _save(self) -> None:
        self._server.save()
        self._report(events.CheckpointSaved(HOST))

    def _crash(self, downtime_seconds: float) -> None:
        self._network.end_due_save()
        was_saving = bool(self._server.background_save)
        self._network.crash(downtime_seconds)
        self._report(events.ServerCrashed(HOST, downtime_seconds, was_saving))

    # These methods end the schedule.

    def _finish(self) -> bool:
        self._network.save_instantly_from_now_on()

        def is_running() -> bool:
            for name in self._live_workers():
                self._process(name)
            return not self._is_over()

        if not self._runner.run_while(is_running, self.patience):
            raise self._give_up_on_job()
        if not self._answers:
            raise Failure(f"The client stopped before the end of the job. {self._client.error}")

        if not self._counts_become_right():
            return False
        self._check_top()
        return True

    def _give_up_on_job(self) -> Failure:
        workers = [self.processes[name] for name in self._live_workers()]
        for process in (self._client, *workers):
            self._report(events.ProcessStuck(process, process.where()))

        timeout = f"The job did not finish within {self.patience:g} s of the last fault."
        return Failure(f"{timeout} {self._describe_stalled_job()}".strip())

    def _describe_stalled_job(self) -> str:
        if not self.is_waiting_for_top():
            counts = self.read(HOST)
            missing = [file.path for file in self.files if file.source.marker not in counts]
            return f"Redis has no counts for {format_list(missing)}." if missing else ""

        if errors := [process.error for process in self.processes.values() if process.error]:
            return f"Nothing replaces a worker, and one died with {errors[-1]}"
        if not self._server.groups(STREAM):
            return "The workers have exited, but Redis has lost the consumer group."
        if unfinished := self._server.unfinished():
            files = plural(unfinished, "file")
            return f"The workers have exited, but the stream has {files} left to count."
        return "The workers have exited."

    def _check_top(self) -> None:
        """Raise Failure if a crash changed what `top()` returned.

        Its other mistakes are left to the "words" test, so compare it only with itself.
        """
        self._should_repeat_top = True
        with self._runner.unreported():
            self._runner.complete(
                self._client, lambda: len(self._answers) > 1, "top()", self.patience
            )

        during_faults, afterwards = self._answers
        if during_faults != afterwards:
            raise Failure(
                f"top() {during_faults[:MAX_ANSWER_LENGTH]}, but a second call without any faults "
                f"{afterwards[:MAX_ANSWER_LENGTH]}."
            )


def _ask_for_top(solution: SingleServerSolution) -> str:
    """Call `top()` as the client does, and say what happened. Words may tie in any order."""
    try:
        rows = retry_while_down(partial(solution.top, PRINTED_WORDS), PATIENCE_SECONDS)
    except Exception as error:
        return f"raised {describe_error(error)}"
    return f"returned the counts {[count for _word, count in rows]}"
