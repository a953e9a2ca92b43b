"""Tell the story of a failing schedule: the steps that matter, and the servers after each one."""

from __future__ import annotations

import linecache
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import groupby

from faultline.course.grader.sandbox.sandbox_messages import Replica, Step
from faultline.course.grader.sandbox.search.search_files import AddedFile
from faultline.course.grader.sandbox.search.simulation.private_state import HOME
from faultline.course.grader.sandbox.search.simulation.simulated_processes import Failure
from faultline.course.grader.sandbox.search.stories.redis_text import LINE_WIDTH, format_keys
from faultline.course.grader.sandbox.search.stories.server_snapshots import Snapshot
from faultline.course.grader.sandbox.search.stories.step_recorder import RecordedStep, StepRecorder
from faultline.course.grader.sandbox.search.stories.wrong_counts import State, WrongCounts
from faultline.course.grader.sandbox.search.worlds.world import Counts, World
from faultline_common.wording import plural

#: A long story is cut down to its start, its end, and the steps on either side of the wrong one.
FIRST_STEPS = 140
LAST_STEPS = 10
STEPS_AROUND_WRONG_STEP = 10
#: The shortest pause between two steps that is worth mentioning, in seconds.
NOTABLE_PAUSE = 1.5
#: The most calls to show of a step's stack, and the most words to report of a server's counts.
MAX_STACK_DEPTH = 4
MAX_COUNTED_WORDS = 100


@dataclass(frozen=True)
class Story:
    """What went wrong in the end, the counts that would have been right, and how it came about."""

    cause: str
    expected: Counts
    steps: list[Step]


def tell(recorder: StepRecorder, failure: Failure) -> Story:
    """Return the story of a schedule that has just failed. This ends the recorder's world."""
    world = recorder.world
    recorder.stop()
    world.kill_processes()

    wrong_counts = WrongCounts(world.files, world.replicas)
    words = _words_to_report(world, wrong_counts)
    teller = _Teller(world, words)
    steps = [step for step in recorder.steps if not step.is_idle]

    # A failure that has a message of its own is not about the counts.
    if not failure.args:
        teller.mark_wrong_step(steps, wrong_counts, recorder.final_repair)

    expected = _only(words, world.expected())
    return Story(str(failure) or wrong_counts.conclusion(), expected, teller.present(steps))


def _words_to_report(world: World, wrong_counts: WrongCounts) -> list[str]:
    """Return the words whose counts the story follows. If there are many, wrong ones come first."""
    wrong_words = wrong_counts.wrong_words(*world.replicas.values())
    words = list(dict.fromkeys([*world.expected(), *wrong_words]))
    if len(words) > MAX_COUNTED_WORDS:
        words = list(dict.fromkeys([*wrong_words, *words]))
    return words[:MAX_COUNTED_WORDS]


def _only(words: Sequence[str], counts: Counts) -> Counts:
    return {word: counts[word] for word in words if word in counts}


class _Teller:
    """Works out the counts after each step, and chooses the steps to show."""

    def __init__(self, world: World, words: Sequence[str]) -> None:
        self._world = world
        self._words = words
        self._counts: dict[Snapshot, Counts | None] = {}
        self._wrong_step: RecordedStep | None = None
        self._wrong_reason = ""

    def _counts_in(self, snapshot: Snapshot) -> Counts | None:
        """Return the counts in a snapshot, or None if the submission cannot read them."""
        if snapshot not in self._counts:
            self._counts[snapshot] = self._read(snapshot)
        return self._counts[snapshot]

    def _read(self, snapshot: Snapshot) -> Counts | None:
        # get_counts() may write, so it could not be called while the schedule ran.
        if snapshot.host not in self._world.drivers:
            return None

        snapshot.restore(self._world.servers[snapshot.host])
        try:
            return _only(self._words, self._world.read(snapshot.host))
        except Failure:  # get_counts() need not work in the middle of a write
            return None

    def mark_wrong_step(
        self,
        steps: Sequence[RecordedStep],
        wrong_counts: WrongCounts,
        final_repair: RecordedStep | None,
    ) -> None:
        repair_index = steps.index(final_repair) if final_repair else None
        wrong_step = wrong_counts.first_wrong_step(list(self._states(steps)), repair_index)
        self._wrong_step = steps[wrong_step.index]
        self._wrong_reason = wrong_step.reason

    def _states(self, steps: Sequence[RecordedStep]) -> Iterator[State]:
        """Yield the state after each step. Counts that cannot be read are taken to be unchanged."""
        replicas: dict[str, Counts] = {}
        queues: dict[str, list[AddedFile]] = {}
        for step in steps:
            for host, snapshot in step.snapshots.items():
                queues[host] = _queued_files(snapshot, step.files)
                if (counts := self._counts_in(snapshot)) is not None:
                    replicas[host] = counts

            queued = [file for queue in queues.values() for file in queue]
            yield State(step.files, queued, dict(replicas))

    def present(self, steps: Sequence[RecordedStep]) -> list[Step]:
        """Return the steps to show, with remarks where time passes or steps are left out."""
        shown = self._choose(steps)
        story = []
        previous_time = steps[0].time if steps else 0.0
        for is_shown, group in groupby(steps, lambda step: step in shown):
            stretch = list(group)
            for step in stretch if is_shown else [_summarize(stretch)]:
                if (pause := step.time - previous_time) >= NOTABLE_PAUSE:
                    story.append(self._encode(RecordedStep("", f"{pause:.0f} s later")))
                story.append(self._encode(step))
                previous_time = step.time
        return story

    def _choose(self, steps: Sequence[RecordedStep]) -> set[RecordedStep]:
        candidates = [step for step in steps if not step.is_repetition or step is self._wrong_step]
        shown = {*candidates[:FIRST_STEPS], *candidates[-LAST_STEPS:]}
        if self._wrong_step:
            index = candidates.index(self._wrong_step)
            start = max(0, index - STEPS_AROUND_WRONG_STEP)
            shown.update(candidates[start : index + STEPS_AROUND_WRONG_STEP + 1])
        return shown

    def _encode(self, step: RecordedStep) -> Step:
        replicas = {
            host: Replica(keys=format_keys(snapshot.keys), counts=self._counts_in(snapshot) or {})
            for host, snapshot in step.snapshots.items()
        }
        encoded = Step(
            who=step.who,
            where=[(place, _source_line(place)) for place in step.where[:MAX_STACK_DEPTH]],
            what=step.what,
            server=step.server,
            reply=step.reply,
            fault=step.fault,
            replicas=replicas,
        )
        if step is self._wrong_step:
            encoded["wrong"] = self._wrong_reason
        return encoded


def _queued_files(snapshot: Snapshot, files: Sequence[AddedFile]) -> list[AddedFile]:
    """Return the files that a server's stream still holds, either unread or not acknowledged."""
    local_files = [file for file in files if file.host == snapshot.host]
    queued = set()
    for entry in snapshot.unfinished_entries():
        text = b" ".join(entry).decode(errors="replace")
        # An entry that does not contain a path could stand for any file.
        queued.update([file for file in local_files if file.path in text] or local_files)
    return [file for file in local_files if file in queued]


def _summarize(omitted_steps: Sequence[RecordedStep]) -> RecordedStep:
    """Return a remark that takes the place of some steps, and makes their changes."""
    what = f"{plural(len(omitted_steps), 'step is', 'steps are')} left out"
    summary = RecordedStep("", what, time=omitted_steps[-1].time)
    for step in omitted_steps:
        summary.snapshots |= step.snapshots
    return summary


def _source_line(place: str) -> str:
    """Return the submission's code at a place such as "mrds.py:47"."""
    path, _, line_number = place.rpartition(":")
    return linecache.getline(HOME + path, int(line_number)).strip()[:LINE_WIDTH]
