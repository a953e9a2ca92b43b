"""Check a set for lost, duplicated and unexpected elements.

This corresponds to Jepsen's `set` and `set-full` checkers (https://github.com/jepsen-io/jepsen).
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from operator import attrgetter

from faultline.history.circumstances import NO_RECOVERY, STOPPED_CLIENTS, Circumstances
from faultline.history.inconclusive import failed_final_reads, late_reads
from faultline.history.operation import FAIL, OK, Operation, canonical, grouped, shortened
from faultline.history.phrases import format_clients, quote_errors
from faultline.history.verdict import INVALID, UNKNOWN, VALID, Verdict
from faultline_common.wording import plural


def check_set(
    name: str, operations: Sequence[Operation], given: Circumstances
) -> Iterator[Verdict]:
    """Yield a verdict for each problem with a set. A valid verdict is only a caveat.

    No read may contain more copies of an element than were added. Each client's last read must also
    contain every acknowledged or observed element, provided that the read started after all `add`
    operations had finished. Earlier reads may be incomplete, so clients can poll until the set
    converges.
    """
    late = late_reads(operations)
    finals = {one.process: one for reads in late.values() for one in reads if one.result == OK}
    elements = _Elements(operations)
    for one in sorted((one for one in operations if one.result == OK), key=attrgetter("ended")):
        if one.kind == "add":
            elements.known.setdefault(canonical(one.value), one)
        elif isinstance(one.value, list | dict | None):
            elements.compare(one, is_final=finals.get(one.process) is one)
        else:
            value = shortened(repr(one.value))
            reason = (
                f"a read of {name!r} returned {value} (`value` must be a collection of elements)"
            )
            yield Verdict(UNKNOWN, reason)
    yield from elements.violations(name)
    if not finals:
        errors = quote_errors(operations) if late else ""
        yield Verdict(UNKNOWN, f"{name!r} was not read after the last element was added{errors}")
        return
    clients = grouped(sorted(operations, key=attrgetter("began")), attrgetter("process"))
    if failed := failed_final_reads(name, late):
        # A follower refuses everything, so its client has nothing to show.
        unread = (client for client, reads in late.items() if reads[-1].result != OK)
        last = (one for client in unread for one in clients[client][-len(late[client]) - 1 :])
        is_expected = NO_RECOVERY in given.allow or all(one.was_refused for one in last)
        yield Verdict(VALID if is_expected else UNKNOWN, failed)
    for client in sorted((clients.keys() & given.clients) - late.keys()):
        reads = [one for one in clients[client] if one.kind == "read_all" and one.result == OK]
        if reads and STOPPED_CLIENTS not in given.allow and elements.is_stale(reads[-1]):
            reason = f"{client} was still missing elements of {name!r}, and made no final read"
            yield Verdict(UNKNOWN, reason)


class _Elements:
    """What the reads so far have shown about each element, keyed by its canonical text."""

    def __init__(self, operations: Sequence[Operation]) -> None:
        adds = (one for one in operations if one.kind == "add")
        self._adds = defaultdict(list, grouped(adds, lambda add: canonical(add.value)))
        #: The first operation that confirmed each element, in order of completion.
        self.known: dict[str, Operation] = {}
        self._required: set[str] = set()
        self._finals: dict[str, Counter[str]] = {}  # by client
        # These map an element to the first read that showed the problem.
        self._lost: dict[str, Operation] = {}
        self._duplicated: dict[str, Operation] = {}
        self._unexpected: dict[str, Operation] = {}

    def compare(self, read: Operation, *, is_final: bool) -> None:
        """Compare a read with the elements that had been added."""
        found = Counter(map(canonical, read.value or ()))
        if is_final:
            self._finals[read.process] = found
            required = self._known_before(read)
            self._required |= required
            for text in required.difference(found):
                self._lost.setdefault(text, read)
        for text, copies in found.items():
            if copies == 1 and text in self.known:
                continue
            added = sum(add.result != FAIL and add.began <= read.ended for add in self._adds[text])
            if added:
                self.known.setdefault(text, read)
            if copies > added:
                (self._duplicated if added else self._unexpected).setdefault(text, read)

    def is_stale(self, read: Operation) -> bool:
        found = map(canonical, read.value) if isinstance(read.value, list | dict) else ()
        return bool(self._known_before(read).difference(found))

    def _known_before(self, read: Operation) -> set[str]:
        return {text for text, first in self.known.items() if first.ended < read.began}

    def _whereabouts(self, lost: Sequence[str]) -> tuple[tuple[str, ...], str]:
        """Return the anomalies, main one first, and say which final reads lack the elements."""
        finals = self._finals
        kept = [text for text in lost if any(text in found for found in finals.values())]
        if not kept:
            return ("lost",), f"missing from every final read: {format_clients(finals)}"
        behind = {client for client in finals if any(text not in finals[client] for text in kept)}
        where = "each missing on some replicas, but not on all"
        if others := finals.keys() - behind:
            where = f"missing on {format_clients(behind)}, but present on {format_clients(others)}"
        if gone := len(lost) - len(kept):
            both = ("lost", "diverged") if gone >= len(kept) else ("diverged", "lost")
            return both, f"{gone:,} missing from every final read, and {len(kept):,} {where}"
        return ("diverged",), where

    def violations(self, name: str) -> Iterator[Verdict]:
        """Yield a verdict for each kind of violation, with the earliest one as its example."""
        if lost := [text for text in self.known if text in self._lost]:
            total = plural(len(self._required), "acknowledged element")
            reason = f"{name!r} lost {len(lost):,} of {total}, including {shortened(lost[0])}"
            firsts = tuple(self.known[text] for text in lost)
            witness = firsts[0], self._lost[lost[0]]
            anomalies, where = self._whereabouts(lost)
            reason += f" ({where})" if len(self._finals) > 1 else ""
            yield Verdict(INVALID, reason, witness, lost=firsts, anomalies=anomalies)
        if self._duplicated:
            text, read = next(iter(self._duplicated.items()))
            copies = [*map(canonical, read.value)].count(text)
            reason = (
                f"{name!r} contains {plural(len(self._duplicated), 'duplicated element')}"
                f" ({copies:,} copies of {shortened(text)}, more than were added)"
            )
            yield Verdict(INVALID, reason, (*self._adds[text][:3], read), anomalies=("duplicated",))
        if self._unexpected:
            text, read = next(iter(self._unexpected.items()))
            reason = (
                f"{name!r} contains {plural(len(self._unexpected), 'unexpected element')}"
                f" ({shortened(text)} had not been added)"
            )
            yield Verdict(INVALID, reason, (*self._adds[text][:3], read), anomalies=("unexpected",))
