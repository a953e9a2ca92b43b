"""Present the search's failing schedule as a numbered story, and as a page to step through."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from pathlib import Path

from faultline.course.grader.escaping import plain
from faultline.course.grader.grades.grade_store import GradedRun
from faultline.course.grader.sandbox.sandbox_messages import Search


def coverage(runs: Sequence[GradedRun]) -> list[str]:
    return [f"  {plain(run.outcome.search['covered'])}" for run in runs if run.outcome.search]


def failure(run: GradedRun) -> Search | None:
    search = run.outcome.search
    return search if search and {"steps", "schedule"} <= search.keys() else None


def story(search: Search) -> Iterator[str]:
    """Yield the lines of the story. A command is followed by its server and the reply."""
    steps, number = search["steps"], 0
    places = [plain(step["where"][0][0]) if step["where"] else "" for step in steps]
    widths = max((len(step["who"]) for step in steps), default=0), max(map(len, ["", *places]))
    for step, place in zip(steps, places, strict=True):
        if not step["who"]:
            yield f"     ({plain(step['what'])})"
            continue
        number += 1
        reply = f" -> {step['server']}: {step['reply']}" if step["server"] else ""
        yield plain(
            f"{number:3}. {step['who']:{widths[0]}}  {place:{widths[1]}}  {step['what']}{reply}"
        )


def page(submission: str, search: Search) -> str:
    """Return a self-contained HTML page. Its script only ever inserts the data as text."""
    data = json.dumps({"submission": submission, **search}).replace("<", "\\u003c")
    return Path(__file__).with_name("trace.html").read_text("utf-8").replace("{data}", data)
