"""Explain why a run failed, based only on what the grader actually observed.

In lab 5, the explanation comes from working out which files each replica has.
"""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping

from faultline.course.grader.sandbox.sandbox_messages import Outcome
from faultline.course.solution import miscounts
from faultline.course.solution.miscounts import (
    Expected,
    Wrong,
    list_files,
    markers,
    too_high,
    word_rule,
)
from faultline_common.reporting.formats import format_list, format_times
from faultline_common.wording import plural, sentence

#: The errors that Python raises when a float is used as a string.
FLOAT_AS_TEXT = re.compile(
    rf"'float' object (has no attribute '({'|'.join(dir(str))})'|is not iterable)"
    r"|'float' has no len|expected str instance, float found|concatenate str \(not \"float\"\)"
    r"|expected string or bytes-like object(, got 'float'|$)"
)
#: The exceptions that a missing directory, argument, setting or Redis function can cause.
MISSING_SETUP = re.compile(r"[\w.]*(FileNotFound|OS|Key|Attribute|Name|Type|Response)Error")
#: Advice for the mistakes that leave the replicas of lab 5 wrong.
TWICE = (
    "A server must recognize a file that it already has, whichever worker or repair sends it "
    "again. It must record the file in the same atomic step that adds its counts."
)
ONCE_PER_SERVER = (
    "This happens if each server has its own counter and repair adds the counters up, because "
    "every server received the same files."
)
LOST = (
    "A file must be acknowledged only after a server has stored its counts, and must not be marked "
    "as done in an earlier step."
)
MAXIMUM = (
    "This happens if repair takes the maximum of each word's counts, which discards what the other "
    "side of a partition added."
)
HALF_WRITTEN = "Check that a file's counts are stored completely, and in one atomic step."


def cause(
    expected: Expected, total: Mapping[str, int], outcome: Outcome, wrong: Wrong, *, is_own: bool
) -> str:
    """Return an explanation of why a run failed.

    ``total`` holds the expected counts. They come from the submission's own fault-free run if
    ``is_own`` is true, and from a serial count otherwise.
    """
    ended, raised = outcome.ended, _located_exception(outcome)
    error = exception(outcome.traceback)
    empty_tweets = _empty_tweets_hint(expected, error)
    if raised:  # the client's report may end with the same exception
        ended = ended.partition(f": {error}")[0]
    causes = [outcome.library_error, raised, empty_tweets, *outcome.unmet, ended]
    causes += [f"The sandbox blocked an attempt {what}." for what in outcome.refused]
    is_exact = outcome.complete and not wrong
    if not outcome.client_failed:  # if the client failed, the workers had no time to finish
        causes += (left := [*_stream(len(expected), outcome)])
        if outcome.readers and outcome.ended:
            causes.append(f"{_were(outcome.readers, 'worker')} still blocked in XREADGROUP.")
        elif is_exact and not left and outcome.timed_out:
            causes.append(_still_running(outcome.workers))
    if wrong and outcome.complete:
        causes += _counts(expected, total, outcome, wrong, is_own=is_own)
    if not outcome.counts and outcome.top_error:
        causes += ["No counts were found.", outcome.top_error]
    if not empty_tweets:
        causes.append(_option_hint(outcome, error))
    causes += _replies(outcome)
    text = " ".join(map(sentence, filter(None, causes))) or "No counts were found."
    exact = "match the fault-free baseline" if is_own else "are correct"
    return f"The counts {exact}, but there was another problem. {text}" if is_exact else text


def _replies(outcome: Outcome) -> Iterator[str]:
    """Yield the errors from Redis that the submission caught."""
    for reply in outcome.replies:
        if reply.partition(": ")[2][:40] not in outcome.traceback:
            yield f"Redis replied with an error in {reply}"


def exception(traceback: str) -> str:
    """Return the first line of a traceback's final exception, or "" if there is none."""
    lines = traceback.splitlines()
    places = [at for at, line in enumerate(lines) if line.startswith(("  ", "Traceback"))]
    return " ".join(lines[places[-1] + 1 :][:1]).rstrip(".") if places else ""


def _located_exception(outcome: Outcome) -> str:
    """Return the first exception in the submission's code, with its file and line."""
    found = re.findall(r'^  File ".*?([^/"]+)", line (\d+)', outcome.traceback, re.MULTILINE)
    if not found or " imports " in outcome.ended:  # a missing module has already been explained
        return ""
    return "{}, line {}: ".format(*found[-1]) + exception(outcome.traceback)


def _stream(files: int, outcome: Outcome) -> Iterator[str]:
    """Yield sentences that explain why files are still left in the stream."""
    if not outcome.group:
        yield "Redis has no consumer group for the stream of files."
    elif outcome.pending and outcome.pending + outcome.unread == files:
        yield "No file was ever acknowledged with XACK."
        if outcome.deliveries > 1:
            yield f"Redis delivered the same file {format_times(outcome.deliveries)}."
    elif outcome.unread:
        yield f"{_were(outcome.unread, 'file')} never read by any worker."
    elif outcome.pending:
        yield f"{_were(outcome.pending, 'file')} read but never acknowledged."
        # Workers that died from an exception had no chance to take over.
        if outcome.workers or not outcome.traceback:
            yield _takeover(outcome)
    else:
        return
    for name, calls in outcome.errors.items():
        command = name.upper().replace("|", " ")
        yield f"Redis returned an error for {plural(calls, 'call')} to {command}."


def _takeover(outcome: Outcome) -> str:
    if not outcome.claims:
        return "No worker called XAUTOCLAIM to take over abandoned files."
    if not outcome.workers:
        return "All the other workers exited instead of taking over."
    if outcome.deliveries > 1:
        return f"Redis delivered the same file {format_times(outcome.deliveries)}."
    times = format_times(outcome.claims)
    return f"Workers called XAUTOCLAIM or XCLAIM {times} but did not claim the remaining files."


def _still_running(workers: int) -> str:
    if workers:
        return f"{workers} of the submission's processes did not exit."
    return "The workers had exited, but the client was still waiting for a call or thread to end."


def _counts(
    expected: Expected, total: Mapping[str, int], outcome: Outcome, wrong: Wrong, *, is_own: bool
) -> Iterator[str]:
    """Yield sentences that describe how the counts differ from the expected ones."""
    if not is_own and (other := miscounts.tokenizer_difference(total, outcome.counts, wrong)):
        yield other
        yield word_rule(expected)
        return
    high = too_high(wrong)
    # With an empty stream the counts are final, even if the client did not finish.
    is_final = not outcome.ended or (outcome.group and not outcome.unread and not outcome.pending)
    if not is_final:
        yield f"The count is too high for {plural(high, 'word')}." if high else ""
    else:
        differences = {word: found - right for word, (right, found) in wrong.items()}
        baseline = "the fault-free baseline" if is_own else "the serial count"
        low = len(wrong) - high
        files = [] if is_own else miscounts.miscounted(expected, differences)
        yield from files or [
            f"Compared with {baseline}, the result is too high for {plural(high, 'word')} and too "
            f"low for {plural(low, 'word')}."
        ]
        if not files and not outcome.broken and total.keys() != outcome.counts.keys():
            yield word_rule(expected)
    if outcome.single_write and (high or is_final):
        yield (
            f"A worker sent {outcome.single_write} outside a Redis function or transaction, so "
            "its commit is not atomic. Add the counts and acknowledge the file in a single step."
        )


def _were(count: int, noun: str) -> str:
    return plural(count, f"{noun} was", f"{noun}s were")


def _empty_tweets_hint(expected: Expected, exception: str) -> str:
    """Explain an exception that tweets without text cause, or return "" for any other."""
    has_empty = any(name.endswith(".csv") and "nan" in words for name, words in expected.items())
    if not has_empty or not FLOAT_AS_TEXT.search(exception):
        return ""
    return (
        "Some tweets have an empty text, which pandas reads as the float NaN. Convert each text "
        'with `str(text)`, so that an empty tweet counts as the word "nan".'
    )


def _option_hint(outcome: Outcome, exception: str) -> str:
    """Suggest --lab 5 or --keep-client, if the run lacked something that the option may provide."""
    if exception.endswith("has no attribute 'MyRedis'"):
        return "If this is a solution for lab 5, pass --lab 5."
    lacks_setup = (
        MISSING_SETUP.match(exception) if exception else outcome.errors or not outcome.group
    )
    lacking = {
        "setup": lacks_setup and not outcome.counts and not outcome.library_error,
        "takeovers": not outcome.claims and (outcome.pending or outcome.unmet),
        "checkpoints": outcome.lacks_checkpoint,
    }
    for duty in outcome.client_duties:
        if lacking[duty]:
            return (
                "The grader did not run the submission's client.py. If the workers rely on it for "
                f"{duty}, grade the submission with --keep-client."
            )
    return ""


def replica_cause(
    expected: Expected, outcome: Outcome, wrong: Mapping[str, Wrong], *, is_own: bool
) -> str:
    """Return an explanation of why a run of lab 5 failed.

    ``wrong`` holds the wrong counts on each host. If ``is_own`` is true, they were compared with
    the submission's own fault-free result.
    """
    ended, raised = outcome.ended, _located_exception(outcome)
    if raised:  # a failed call's message ends with the same exception
        ended = ended.replace(f": {raised.partition(': ')[2]}", "").rstrip(".")
    causes = [outcome.library_error, raised, ended]
    causes += [f"The sandbox blocked an attempt {what}." for what in outcome.refused]
    if any(wrong.values()):
        files = _replica_files(expected, outcome, wrong)
        causes += files or _replica_words(expected, outcome, wrong, is_own=is_own)
    return " ".join(map(sentence, filter(None, [*causes, *_replies(outcome)])))


def _replica_files(expected: Expected, outcome: Outcome, wrong: Mapping[str, Wrong]) -> list[str]:
    """Describe the files that were added twice or, failing that, the ones that are missing."""
    marker = markers(expected)
    #: The files with the same mistake, by how often they were added and on which hosts.
    groups: defaultdict[tuple[int, tuple[str, ...]], list[str]] = defaultdict(list)
    for name in outcome.added:
        word, count = marker[name]
        times = {host: found.get(word, 0) // count for host, found in outcome.replicas.items()}
        for number in set(times.values()) - {1}:
            groups[number, tuple(host for host in times if times[host] == number)].append(name)
    everywhere = tuple(outcome.replicas)
    if extra := sorted((key for key in groups if key[0] > 1), reverse=True):
        facts = [
            f"the counts of {list_files(groups[number, hosts])} were added {format_times(number)} "
            f"on {format_list(hosts)}"
            for number, hosts in extra
        ]
        is_tripled = groups.get((len(everywhere), extra[0][1])) == outcome.added
        advice = [ONCE_PER_SERVER if is_tripled else TWICE]
    elif lost := groups.get((0, everywhere)):
        if is_unrecognizable(expected, outcome):
            return _tokenizer(expected, outcome, wrong)
        facts = [f"no server had the counts of {list_files(lost)}"]
        advice = [LOST]
    elif groups:
        facts = [
            f"{format_list(hosts)} {'was' if len(hosts) == 1 else 'were'} missing the counts of "
            f"{list_files(names)}"
            for (_, hosts), names in groups.items()
        ]
        advice = outcome.unmet
    else:
        return []
    return [f"{outcome.stage}, {'; '.join(facts[:3])}", *advice]


def _replica_words(
    expected: Expected, outcome: Outcome, wrong: Mapping[str, Wrong], *, is_own: bool
) -> list[str]:
    """Describe wrong counts on replicas that appear to have every file exactly once."""
    host = max(wrong, key=lambda host: len(wrong[host]))
    if not is_own and (other := _tokenizer(expected, outcome, wrong)):
        return other
    high = too_high(wrong[host])
    low = len(wrong[host]) - high
    spread = Counter(word for name in outcome.added for word in expected[name])
    if not high and all(spread[word] > 1 for word in wrong[host]):
        return [
            f"{outcome.stage}, {host} had part of every file, but its counts were too low for "
            f"{plural(low, 'word')}, all of which occur in several files",
            MAXIMUM,
        ]
    return [
        f"{outcome.stage}, the counts on {host} were too high for {plural(high, 'word')} and too "
        f"low for {plural(low, 'word')}",
        HALF_WRITTEN,
    ]


def _tokenizer(expected: Expected, outcome: Outcome, wrong: Mapping[str, Wrong]) -> list[str]:
    host = max(wrong, key=lambda host: len(wrong[host]))
    total = miscounts.add_up(expected, outcome.added)
    other = miscounts.tokenizer_difference(total, outcome.replicas[host], wrong[host])
    return [other, word_rule(expected)] if other else []


def is_unrecognizable(expected: Expected, outcome: Outcome) -> bool:
    """Return whether the replicas have counts, but not the marker of any file."""
    words = {word for counts in outcome.replicas.values() for word in counts}
    return bool(words) and words.isdisjoint(word for word, _ in markers(expected).values())
