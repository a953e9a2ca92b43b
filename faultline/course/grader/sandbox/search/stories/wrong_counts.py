"""Explain the wrong counts that a schedule ends with, and find the step at which they go wrong.

A server that is merely behind is not wrong yet, because a worker or a repair may still bring it up
to date. The counts go wrong at the first of these:

- A server counts a word more often than the files contain it.
- A file leaves its stream although no server has its counts, or the last copy of them is lost.

Neither counts if the submission goes on to correct it. If neither happens, the missing counts
existed until the end, and it is the final repair that failed to deliver them.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cache

from faultline.course.grader.sandbox.search.search_files import SHARED_WORD, AddedFile, InputFile
from faultline.course.grader.sandbox.search.stories.redis_text import WORD_WIDTH
from faultline.course.grader.sandbox.search.worlds.world import Counts
from faultline_common.reporting.formats import format_list, format_times

#: The most wrong words to name in a sentence, and to follow through the steps.
MAX_WORDS = 6


@dataclass(frozen=True)
class State:
    """What there is after one step of a story.

    - ``files``: the files that have been added so far.
    - ``queued``: those of them that a stream still holds, either unread or not acknowledged.
    - ``replicas``: the counts on each host's server.
    """

    files: Sequence[AddedFile]
    queued: Sequence[AddedFile]
    replicas: Mapping[str, Counts]


@dataclass(frozen=True)
class WrongStep:
    """The index of the step after which the counts are wrong, and a sentence that says how."""

    index: int
    reason: str


@cache
def _words_in(source: InputFile) -> Counter[str]:
    return Counter(source.text.split())


def _occurrences(word: str, files: Iterable[AddedFile]) -> int:
    return sum(_words_in(file.source)[word] for file in files)


class WrongCounts:
    """The counts that each host's server ended with, compared with the files that were added."""

    def __init__(self, files: Sequence[AddedFile], replicas: Mapping[str, Counts]) -> None:
        self._files = files
        self._replicas = replicas
        self._expected = sum((_words_in(file.source) for file in files), Counter[str]())

    def wrong_words(self, *replicas: Counts) -> list[str]:
        """Return the words that are wrong in any of the replicas, the most telling ones first."""
        words = {
            word
            for counts in replicas
            for word in self._expected.keys() | counts.keys()
            if counts.get(word, 0) != self._expected[word]
        }
        telling_words = {SHARED_WORD, *(file.source.marker for file in self._files)}
        return sorted(words & telling_words) + sorted(words - telling_words)

    # These methods describe the end of the schedule.

    def conclusion(self) -> str:
        """Say how the replicas differ from the files, in one sentence for those that agree."""
        hosts_by_counts: defaultdict[frozenset[tuple[str, int]], list[str]] = defaultdict(list)
        for host, counts in self._replicas.items():
            if counts != self._expected:
                hosts_by_counts[frozenset(counts.items())].append(host)
        return " ".join(map(self._describe_ending, hosts_by_counts.values()))

    def _describe_ending(self, hosts: list[str]) -> str:
        counts = self._replicas[hosts[0]]
        words = self.wrong_words(counts)[:MAX_WORDS]
        verb = "ends" if len(hosts) == 1 else "end"
        difference = (
            f"{format_list(hosts)} {verb} with {_format_counts(words, counts)}, "
            f"but the files contain {_format_counts(words, self._expected)}"
        )

        if reasons := list(self._blame_files(words, counts)):
            return f"{difference}: {format_list(reasons)}."
        return f"{difference}."

    def _blame_files(self, words: list[str], counts: Counts) -> Iterator[str]:
        """Say what happened to each file that one of the wrong words identifies."""
        for word in words:
            files = [file for file in self._files if file.source.marker == word]
            if len(files) > 1:
                yield f"{_format_files(files)} are different files, and each must be counted once"
            elif files and word in counts:
                yield f"{files[0].path} was counted {format_times(counts[word])}"
            elif files:
                yield f"{files[0].path} is missing"

    # These methods look for the step at which the counts go wrong.

    def first_wrong_step(self, states: Sequence[State], final_repair: int | None) -> WrongStep:
        """Return the step to blame. ``final_repair`` is the index of the step that starts it."""
        candidates = []
        for word in self.wrong_words(*self._replicas.values())[:MAX_WORDS]:
            final_counts = [counts.get(word, 0) for counts in self._replicas.values()]
            if max(final_counts) > self._expected[word]:
                candidates.append(_lasting_excess(word, states))
            else:
                candidates.append(_lasting_loss(word, states))

        if wrong_steps := [step for step in candidates if step]:
            return min(wrong_steps, key=lambda step: step.index)
        return self._last_chance(states, final_repair)

    def _last_chance(self, states: Sequence[State], final_repair: int | None) -> WrongStep:
        """Blame the step in the final repair that takes counts away, or else the last step."""
        host = next(host for host, counts in self._replicas.items() if counts != self._expected)
        word = self.wrong_words(self._replicas[host])[0]
        ending = f"{host} has {_format_counts([word], self._replicas[host])}"
        last_index = len(states) - 1
        if final_repair is None:
            return WrongStep(last_index, f"The job is over, and {ending}.")

        for index in range(last_index, final_repair, -1):
            if _count(word, states[index], host) < _count(word, states[index - 1], host):
                return WrongStep(index, f"After this, {ending}, and no later repair restores it.")
        return WrongStep(last_index, f"The final repair is over, and {ending}.")


def _count(word: str, state: State, host: str) -> int:
    return state.replicas.get(host, {}).get(word, 0)


def _lasting_excess(word: str, states: Sequence[State]) -> WrongStep | None:
    """Return the step since which some server has counted a word too often."""
    wrong_step = None
    previous_highest = 0
    for index, state in enumerate(states):
        counts = {host: _count(word, state, host) for host in state.replicas}
        highest = max(counts.values(), default=0)
        correct = _occurrences(word, state.files)

        if highest > correct and not wrong_step:
            host = max(counts, key=lambda host: counts[host])
            reason = f"{host} has {_format_count(word, highest)}, but the files contain {correct}."
            wrong_step = WrongStep(index, reason)
        elif highest <= correct and highest < previous_highest:
            # Only a lower count corrects an excess. Adding another file merely hides it.
            wrong_step = None
        previous_highest = highest
    return wrong_step


def _lasting_loss(word: str, states: Sequence[State]) -> WrongStep | None:
    """Return the step since which the servers and streams together have had too few of a word."""
    wrong_step = None
    accepted_files: set[AddedFile] = set()  # a file cannot be lost before it reaches its stream
    for index, state in enumerate(states):
        accepted_files.update(state.queued)
        within_reach = _most_after_merging(word, state) + _occurrences(word, state.queued)

        if within_reach >= _occurrences(word, accepted_files):
            wrong_step = None
        elif not wrong_step:
            wrong_step = WrongStep(index, _describe_loss(word, state))
    return wrong_step


def _most_after_merging(word: str, state: State) -> int:
    """Return the highest count that a correct repair could produce.

    Servers with the same counts have the same files, unless two files have the same text. Any
    others might each have different ones.
    """
    has_equal_files = len({file.source.marker for file in state.files}) < len(state.files)
    distinct_replicas: list[Counts] = []
    for counts in state.replicas.values():
        if has_equal_files or counts not in distinct_replicas:
            distinct_replicas.append(counts)
    return sum(counts.get(word, 0) for counts in distinct_replicas)


def _describe_loss(word: str, state: State) -> str:
    finished = [file for file in state.files if file not in state.queued]
    files = [file for file in finished if word in _words_in(file.source)]
    if len(files) == 1:
        counts = "all of its counts" if files[0].source.filler_words else "its counts"
        return f"{files[0].path} is no longer waiting in the stream, and no server has {counts}."

    highest = max((_count(word, state, host) for host in state.replicas), default=0)
    return (
        f"{_format_files(files)} are no longer waiting in a stream, and no server has more than "
        f"{_format_count(word, highest)}."
    )


def _format_count(word: str, count: int) -> str:
    return f"{word[:WORD_WIDTH]}={count}"


def _format_counts(words: Iterable[str], counts: Counts) -> str:
    return format_list(_format_count(word, counts.get(word, 0)) for word in words)


def _format_files(files: Iterable[AddedFile]) -> str:
    return format_list(f"{file.path} on {file.host}" for file in files)
