"""Summarize the findings of `fab doctor`: problems first, then warnings, then passed checks."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from provision.doctor.examination import OK, PROBLEM, WARNING, Finding

#: The maximum number of warnings to show per subject.
SHOWN = 3
#: Display names for subjects whose names in the JSON output are not self-explanatory.
LABELS = {"packets by chance": "random packet loss", "packets of a user": "per-user packet rules"}


def lines(findings: Sequence[Finding]) -> Iterator[str]:
    for level in (PROBLEM, WARNING):
        found = [finding for finding in findings if finding.level == level]
        for subject in dict.fromkeys(finding.subject for finding in found):
            of_subject = [finding for finding in found if finding.subject == subject]
            shown = of_subject[:SHOWN] if level == WARNING else of_subject
            for finding in shown:
                yield f"{level:8} {_label(subject)}: {finding.text}"
                yield f"{'':8}   -> {finding.fix}"
            if more := len(of_subject) - len(shown):
                yield f"{'':8} and {more} more (see `fab doctor --json`)"
    good = [finding for finding in findings if finding.level == OK]
    texts = (f" ({finding.text})" if finding.text != "works" else "" for finding in good)
    names = (_label(finding.subject) for finding in good)
    yield f"{OK:8} {', '.join(map(''.join, zip(names, texts, strict=True)))}"


def _label(subject: str) -> str:
    for name, label in LABELS.items():
        subject = subject.replace(name, label)  # the subject may start with a host name
    return subject
