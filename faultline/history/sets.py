"""Check a set for lost, duplicated and unexpected elements.

This corresponds to Jepsen's `set` and `set-full` checkers (https://github.com/jepsen-io/jepsen).
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from operator import attrgetter

from cgroups.common.wording import plural
from faultline.history.inconclusive import failed_final_reads, late_reads
from faultline.history.operation import FAIL, OK, Operation, canonical, shortened
from faultline.history.verdict import INVALID, UNKNOWN, VALID, Verdict, quote_errors


def check_set(name: str, operations: Sequence[Operation]) -> Iterator[Verdict]:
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
    elif failed := failed_final_reads(name, late):
        yield Verdict(VALID, failed)  # another read showed that the elements survived


class _Elements:
    """What the reads so far have shown about each element, keyed by its canonical text."""

    def __init__(self, operations: Sequence[Operation]) -> None:
        self._adds: dict[str, list[Operation]] = defaultdict(list)
        for add in operations:
            if add.kind == "add":
                self._adds[canonical(add.value)].append(add)
        #: The first operation that confirmed each element, in order of completion.
        self.known: dict[str, Operation] = {}
        self._required: set[str] = set()
        # These map an element to the first read that showed the problem.
        self._lost: dict[str, Operation] = {}
        self._duplicated: dict[str, Operation] = {}
        self._unexpected: dict[str, Operation] = {}

    def compare(self, read: Operation, *, is_final: bool) -> None:
        """Compare a read with the elements that had been added."""
        found = Counter(map(canonical, read.value or ()))
        if is_final:
            required = {text for text, first in self.known.items() if first.ended < read.began}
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

    def violations(self, name: str) -> Iterator[Verdict]:
        """Yield a verdict for each kind of violation, with the earliest one as its example."""
        if lost := [text for text in self.known if text in self._lost]:
            total = plural(len(self._required), "acknowledged element")
            reason = f"{name!r} lost {len(lost):,} of {total}, including {shortened(lost[0])}"
            firsts = tuple(self.known[text] for text in lost)
            yield Verdict(INVALID, reason, (firsts[0], self._lost[lost[0]]), lost=firsts)
        if self._duplicated:
            text, read = next(iter(self._duplicated.items()))
            copies = [*map(canonical, read.value)].count(text)
            reason = (
                f"{name!r} contains {plural(len(self._duplicated), 'duplicated element')}"
                f" ({copies:,} copies of {shortened(text)}, more than were added)"
            )
            yield Verdict(INVALID, reason, (*self._adds[text][:3], read))
        if self._unexpected:
            text, read = next(iter(self._unexpected.items()))
            reason = (
                f"{name!r} contains {plural(len(self._unexpected), 'unexpected element')}"
                f" ({shortened(text)} had not been added)"
            )
            yield Verdict(INVALID, reason, (*self._adds[text][:3], read))
