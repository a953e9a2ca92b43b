"""Choose the log lines that best explain a failure.

The logs rarely fit, so their lines compete for the space. Each line has a cost, and the cheapest
lines are shown. A line is cheaper if:

- It is close to a guilty operation or a fault.
- It mentions a guilty value, an election or an error.
- Few similar lines, or lines from the same log, are shown already.

A message that was also logged before the clients began counts as normal start-up output, even if it
is a warning.
"""

from __future__ import annotations

import math
import re
from bisect import bisect
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import groupby, pairwise
from operator import attrgetter
from pathlib import Path
from typing import NamedTuple

from faultline.cluster.runs.host_logs import EXITS
from faultline.cluster.runs.log_lines import Line, display_text, inherit_times, split_time
from faultline.history.operation import shortened

#: Lines are cut after this many characters.
MAX_LINE_LENGTH = 240
#: A message that a log repeats more often than this is routine, and only samples of it are shown.
ROUTINE_REPEATS = 6
#: A long window can have many elections, so an important message is only routine if it also appears
#: more than once in this many seconds, on average.
ROUTINE_INTERVAL_SECONDS = 2
#: A line is not worth showing if it repeats an identical line within this many seconds.
ECHO_SECONDS = 5.0
#: Lines whose distances from a key time differ by no more than this count as equally near.
TIE_SECONDS = 0.01
#: How many start-up messages each log may show.
START_UP_MESSAGES = 2
#: A log of this size may have lost its beginning, because only the end of a log is saved.
LARGE_BYTES = 1 << 20
#: A log whose first line is at most this long after the start of the run is assumed to be complete.
FIRST_LINE_SECONDS = 1
#: A log with no time this close to the window probably has a wrong clock or time zone.
FAR_SECONDS = 1500

#: The basic cost of a line, depending on what its message says.
DAMAGE_COST = 0.1
IMPORTANT_COST = 1
TROUBLE_COST = 3
ORDINARY_COST = 20
START_UP_COST = 80
#: Factors for the cost of a routine message, of a line from before the run, and of an exit.
ROUTINE_FACTOR = 4
BEFORE_RUN_FACTOR = 4
EXIT_FACTOR = 0.01
#: This is added to each line's distance, so that a line right at a key time still has a cost.
BASE_DISTANCE_SECONDS = 0.5

ELECTION = re.compile(
    r"leader|(?<!s)elect|vot(e|ing)|candidate|follower|primary|master|promot|fail.?over"
    r"|step\w* down",
    re.IGNORECASE,
)
TROUBLE = re.compile(r"error|warn|fail|exception|cannot|\b(err|wrn)\b", re.IGNORECASE)
DAMAGE = re.compile(r"checksum|corrupt|discard|fatal|panic|truncat|roll.*back", re.IGNORECASE)
_WORD = re.compile(r"[\w-]+")
#: A word that contains a digit, which usually varies between repeats of a message.
_VARIABLE = re.compile(r"\b\w*\d\w*")


@dataclass(frozen=True)
class Window:
    """The period to choose lines from, and what to look for in it. All times are Unix times."""

    #: When the clients began.
    run_start: float
    start: float
    end: float
    #: The times of the guilty operations and faults, in order. If there are none, the latest lines
    #: matter most.
    key_times: Sequence[float] = ()
    guilty_values: frozenset[str] = frozenset()

    def distance_to_key_time(self, at: float) -> float:
        index = bisect(self.key_times, at)
        neighbors = self.key_times[max(0, index - 1) : index + 1]
        return min(abs(at - key_time) for key_time in neighbors)

    def guilty_values_in(self, text: str) -> frozenset[str]:
        return self.guilty_values.intersection(_WORD.findall(text))

    def is_important(self, text: str) -> bool:
        """Return True if a line mentions a guilty value, an election or damaged data."""
        return bool(self.guilty_values_in(text) or ELECTION.search(text) or DAMAGE.search(text))


class ChosenLine(NamedTuple):
    """A line to show. The fields are ordered so that sorting keeps each log's lines in order."""

    number: int
    at: float
    source: str
    text: str
    is_exit: bool


class Excerpt(NamedTuple):
    lines: list[ChosenLine]
    #: How many lines in the window were left out.
    omitted: int
    #: A warning for each log that does not cover the window.
    notes: list[str]


class _Entry(NamedTuple):
    """A log line, with its line number to keep the order of lines that have the same time."""

    at: float
    number: int
    text: str
    is_start_up: bool


#: The lines of one log that are repeats of the same message, in order.
_Message = list[_Entry]


class _Log(NamedTuple):
    """The part of a log that is within the window, and a warning if it does not cover all of it."""

    messages: list[_Message]
    note: str | None

    @property
    def line_count(self) -> int:
        return sum(len(message) for message in self.messages)


class _Candidate(NamedTuple):
    """A line that is worth showing. Candidates sort by cost, and then by position."""

    cost: float
    path: Path
    message_index: int
    repeat_index: int


def choose_lines(paths: Iterable[Path], window: Window, max_lines: int) -> Excerpt:
    """Return the most relevant lines that the given log files have within a window."""
    logs = {path: _read_log(path, window) for path in sorted(paths)}

    candidates = []
    for path, log in logs.items():
        candidates += _candidates(path, log.messages, window)
    cheapest = sorted(candidates)[:max_lines]
    lines = _lines_to_show(cheapest, logs)

    lines_in_window = sum(log.line_count for log in logs.values())
    notes = [log.note for log in logs.values() if log.note]
    return Excerpt(lines, omitted=lines_in_window - len(lines), notes=notes)


def _lines_to_show(chosen: Iterable[_Candidate], logs: Mapping[Path, _Log]) -> list[ChosenLine]:
    """Turn the chosen candidates into a sorted list of lines."""
    repeats_by_message = defaultdict(list)
    for candidate in chosen:
        repeats_by_message[candidate.path, candidate.message_index].append(candidate.repeat_index)

    lines: list[ChosenLine] = []
    for (path, message_index), repeat_indexes in repeats_by_message.items():
        message = logs[path].messages[message_index]
        lines += _summarize_message(path, message, sorted(repeat_indexes))
    return sorted(lines)


@dataclass
class _TimeRange:
    """The earliest and the latest time in a log."""

    earliest: float = math.inf
    latest: float = -math.inf

    @property
    def is_empty(self) -> bool:
        return self.earliest > self.latest

    def track(self, lines: Iterable[Line]) -> Iterator[Line]:
        """Yield the lines unchanged, and widen the range to include their times."""
        for line in lines:
            if line.at:
                self.earliest = min(self.earliest, line.at)
                self.latest = max(self.latest, line.at)
            yield line


def _read_log(path: Path, window: Window) -> _Log:
    """Read the lines of a log that are within the window, and group them by message.

    A log can be large, so the lines outside the window are not kept in memory.
    """
    times = _TimeRange()
    lines = times.track(_timed_lines(path))
    entries = _entries_in_window(lines, window, is_exit_log=path.name == EXITS)
    if times.is_empty:
        return _Log(messages=[], note=_no_times_note(path))

    note = _coverage_note(path, window, times.earliest, times.latest)
    return _Log(_group_by_message(entries, window), note)


def _entries_in_window(lines: Iterable[Line], window: Window, *, is_exit_log: bool) -> list[_Entry]:
    """Return the lines within the window, and mark those that are normal start-up output."""
    start_up_patterns: set[str] = set()
    entries = []
    for number, (at, text) in enumerate(lines):
        if not at:
            continue

        is_before_run = at < window.run_start
        if is_before_run and not is_exit_log and not window.is_important(text):
            start_up_patterns.add(_pattern(text))

        if text and window.start <= at <= window.end:
            is_start_up = _is_start_up(text, start_up_patterns, window)
            entries.append(_Entry(at, number, text, is_start_up))
    return entries


def _timed_lines(path: Path) -> Iterator[Line]:
    read_length = 2 * MAX_LINE_LENGTH  # this leaves room for the timestamps
    with path.open(encoding="utf-8-sig", errors="replace", newline="\n") as file:
        yield from inherit_times(split_time(text[:read_length].rstrip()) for text in file)


def _pattern(text: str) -> str:
    """Mask the numbers in a line, so that all repeats of a message have the same pattern."""
    return _VARIABLE.sub("0", text)


def _is_start_up(text: str, start_up_patterns: set[str], window: Window) -> bool:
    if not start_up_patterns:  # avoid the cost of computing the pattern
        return False
    return _pattern(text) in start_up_patterns and not window.is_important(text)


def _no_times_note(path: Path) -> str | None:
    """Return a warning about a log whose lines have no times, or None if the log is blank."""
    for line in _timed_lines(path):
        if line.text:
            return f"{path.name} has no usable times. It begins: {line.text}"
    return None


def _coverage_note(path: Path, window: Window, earliest: float, latest: float) -> str | None:
    """Return a warning if the times in a log, ``earliest`` to ``latest``, do not cover a window."""
    if earliest > window.end + FAR_SECONDS or latest < window.start - FAR_SECONDS:
        return f"{path.name} has no lines near this time. Check its time zone."

    starts_late = earliest > max(window.start, window.run_start + FIRST_LINE_SECONDS)
    if starts_late and path.stat().st_size > LARGE_BYTES:
        return f"{path.name} only goes back to {earliest - window.run_start:.3f} s."
    return None


def _group_by_message(entries: Iterable[_Entry], window: Window) -> list[_Message]:
    """Group the lines that differ only in their numbers, unless those are guilty values."""
    messages: dict[tuple[str, frozenset[str]], _Message] = defaultdict(list)
    for text, identical_entries in groupby(entries, key=attrgetter("text")):
        messages[_pattern(text), window.guilty_values_in(text)].extend(identical_entries)
    return list(messages.values())


def _candidates(path: Path, messages: Sequence[_Message], window: Window) -> list[_Candidate]:
    """Return the lines of one log that are worth showing, with their costs."""
    hidden_indexes = _surplus_start_up_messages(messages) if window.key_times else set()

    candidates = []
    for message_index, message in enumerate(messages):
        if message_index in hidden_indexes:
            continue
        for repeat_index, cost in _costs_of_repeats(message, window).items():
            candidates.append(_Candidate(cost, path, message_index, repeat_index))
    return _with_rising_costs(candidates, path)


def _surplus_start_up_messages(messages: Sequence[_Message]) -> set[int]:
    """Return the indexes of a log's start-up messages, except for the last few."""
    indexes = [index for index, message in enumerate(messages) if message[0].is_start_up]
    return set(indexes[:-START_UP_MESSAGES])


def _with_rising_costs(candidates: Iterable[_Candidate], path: Path) -> list[_Candidate]:
    """Make each further line from one log cost more, so that no log crowds out the others."""
    log_factor = EXIT_FACTOR if path.name == EXITS else 1
    return [
        candidate._replace(cost=candidate.cost * rank**2 * log_factor)
        for rank, candidate in enumerate(sorted(candidates), 1)
    ]


def _costs_of_repeats(message: _Message, window: Window) -> dict[int, float]:
    """Return the cost of each repeat of a message that is worth showing, by its index."""
    is_important = window.is_important(message[0].text)
    basic_cost = _basic_cost(message[0], is_important)
    if not window.key_times:  # the latest lines matter most
        last_index = len(message) - 1
        return {last_index: basic_cost * _age_factor(message[last_index])}

    distances = [window.distance_to_key_time(entry.at) for entry in message]
    if _is_routine(message, window, is_important):
        samples = _first_and_nearest(distances)
        return _costs_by_distance(message, samples, window, basic_cost * ROUTINE_FACTOR)

    nearest_first = sorted(_indexes_without_echoes(message), key=lambda index: distances[index])
    worth_showing = nearest_first if is_important else nearest_first[:1]
    return _costs_by_distance(message, worth_showing, window, basic_cost)


def _age_factor(entry: _Entry) -> float:
    """Return a factor that is 2 for a log's first line, and falls toward 1 for later lines."""
    return 1 + 1 / (1 + entry.number)


def _costs_by_distance(
    message: _Message, indexes: Sequence[int], window: Window, basic_cost: float
) -> dict[int, float]:
    """Return the cost of each of the given repeats of a message, by its index.

    The cost grows with a repeat's distance from a key time, and with its position in ``indexes``.
    """
    costs = {}
    for rank, index in enumerate(indexes, 1):
        entry = message[index]
        distance = window.distance_to_key_time(entry.at) + BASE_DISTANCE_SECONDS
        costs[index] = distance * basic_cost * rank
        if entry.at < window.run_start:
            costs[index] *= BEFORE_RUN_FACTOR
    return costs


def _basic_cost(entry: _Entry, is_important: bool) -> float:
    if entry.is_start_up:
        return START_UP_COST
    if DAMAGE.search(entry.text):
        return DAMAGE_COST
    if is_important:
        return IMPORTANT_COST
    if TROUBLE.search(entry.text):
        return TROUBLE_COST
    return ORDINARY_COST


def _is_routine(message: _Message, window: Window, is_important: bool) -> bool:
    limit: float = ROUTINE_REPEATS
    if is_important:
        limit = max(limit, (window.end - window.start) / ROUTINE_INTERVAL_SECONDS)
    return len(message) > limit


def _first_and_nearest(distances: Sequence[float]) -> list[int]:
    """Return the indexes of a message's first repeat, and of the latest of its nearest repeats."""
    limit = min(distances) + TIE_SECONDS
    nearest = [index for index, distance in enumerate(distances) if distance <= limit]
    return sorted({0, nearest[-1]})


def _indexes_without_echoes(message: _Message) -> Iterator[int]:
    """Yield the index of each repeat that is not an exact copy of the one just before it."""
    yield 0
    for index, (previous, entry) in enumerate(pairwise(message), 1):
        is_echo = previous.text == entry.text and entry.at - previous.at < ECHO_SECONDS
        if not is_echo:
            yield index


def _summarize_message(
    path: Path, message: _Message, chosen_indexes: Sequence[int]
) -> Iterator[ChosenLine]:
    """Yield the chosen repeats of a message, each with a count of the repeats that it hides."""
    hidden_counts = _count_hidden_repeats(chosen_indexes, total=len(message))
    for index, hidden_count in zip(chosen_indexes, hidden_counts, strict=True):
        entry = message[index]
        text = shortened(display_text(Line(entry.at, entry.text)), MAX_LINE_LENGTH)
        if hidden_count > 0:
            text += f"  [+{hidden_count:,} similar]"
        yield ChosenLine(entry.number, entry.at, path.stem, text, is_exit=path.name == EXITS)


def _count_hidden_repeats(chosen_indexes: Sequence[int], total: int) -> list[int]:
    """Return how many repeats are left out between each chosen repeat and the next, or the end.

    The first count also includes the repeats before the first chosen one.
    """
    counts = [following - index - 1 for index, following in pairwise([*chosen_indexes, total])]
    counts[0] += chosen_indexes[0]
    return counts
