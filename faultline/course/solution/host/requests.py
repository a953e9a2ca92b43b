"""A driver's answers to the controller (see provision/agent/solution.py).

Each request runs in a new process, so a replica's counts cannot come from the driver's memory.
"""

from __future__ import annotations

import base64
import os
import time
import zlib
from collections import Counter
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from redis import RedisError

from faultline.course.solution.host.calls import calls_for
from faultline.course.solution.host.program_settings import Site
from faultline.course.solution.host.records import File, Journal, Plan, checksum, read_plan

#: Replicas are not read at the same moment, so a file is only expected on all of them this long
#: after it was acknowledged.
ARRIVAL_SECONDS = 1.0
#: After this long without progress, report what the workers are doing.
STUCK_SECONDS = 10.0
TOP_WORDS = 8


class Requests:
    """Each public method adds its answer to ``reply``, which is sent even if the solution hangs."""

    def __init__(self, site: Site) -> None:
        self._site, self._plan = site, read_plan(Path(site.jobs), site.drivers)
        self.calls = calls_for(site, self._plan)
        self.reply: dict[str, Any] = {"code": site.version}

    def check(self) -> None:
        self.calls.load()
        self._site.load_library()

    def readable(self, paths: list[str]) -> None:
        self.reply["unreadable"] = [path for path in paths if not os.access(path, os.R_OK)]

    def erase(self) -> None:
        """Remove every trace of the previous job, whose processes must all be dead."""
        site = self._site
        for path in (*site.notes.iterdir(), *Path(site.drivers[site.origin]).glob("*.journal")):
            path.unlink(missing_ok=True)
        # After a partition, TCP could still deliver the commands of a dead worker.
        site.redis.execute_command("CLIENT KILL TYPE normal")
        site.redis.function_flush()
        site.load_library()
        site.redis.flushall()

    def repair(self) -> None:
        began = time.monotonic()
        self.calls.repair()
        self.reply["seconds"] = time.monotonic() - began

    def counts(self) -> None:
        self.reply["counts"] = self.calls.counts()

    def journal(self) -> None:
        journal = self._site.journal(self._plan.name if self._plan else "")
        self.reply |= {"added": len(journal.entries), "done": journal.done, "times": journal.times}
        self.reply["versions"] = sorted(journal.versions)

    def checkpoint(self) -> None:
        """Say whether Redis has saved a checkpoint since the workers began the job."""
        site = self._site
        began = site.journal(self._plan.name if self._plan else "").times.get("began", time.time())
        dumps = Path(site.drivers[site.origin]).with_name("redis").glob("dump.rdb")
        self.reply["saved"] = any(dump.stat().st_mtime > began for dump in dumps)

    def progress(self, seconds: float) -> None:
        """Wait up to ``seconds`` for the job to finish, and describe it without any counts."""
        journal = self._site.journal(self._plan.name if self._plan else "")
        until = time.monotonic() + seconds
        while "finished" not in journal.read().times and time.monotonic() < until:
            time.sleep(0.02)
        self.state(has_counts=False)

    def state(self, word: str | None = None, *, has_counts: bool = True) -> None:
        """Describe the replica and the job, as `HostState` in wc/protocol/replies.py does."""
        site, plan = self._site, self._plan
        self.reply["problems"] = self._notes("problem") | self._notes("hang")
        try:
            info, (_, pending, has_work) = site.redis.info(), site.queue()
        except RedisError as error:
            self.reply["error"] = f"Redis is not responding: {error}"
            return
        self.reply["reachable"] = True
        self.reply["redis"] = {
            "version": info["redis_version"], "uptime": info["uptime_in_seconds"],
            "memory": info["used_memory"], "clients": info["connected_clients"],
            "last_save": info["rdb_last_save_time"], "role": info["role"], "raft": None,
        }  # fmt: skip
        if not plan:
            return
        journals = {origin: site.journal(plan.name, origin) for origin in plan.files}
        added = {origin: plan.files[origin][: len(journals[origin].entries)] for origin in journals}
        shown = {origin: [file for file in files if file.times] for origin, files in added.items()}
        due = {origin: _pack(_due(added[origin], journals[origin])) for origin in journals}
        has_work = has_work or self.calls.is_counting(added[site.origin])
        job = self.reply["job"] = _job(
            plan, plan.files[site.origin], journals[site.origin], shown, has_work
        )
        if job["solution"]["stalled"] > STUCK_SECONDS:
            stuck = "The job is making no progress, and this code is running:"
            places = {name: f"{stuck} {at}" for name, at in self._notes("place").items()}
            if not has_work and "sent" in journals[site.origin].times:
                places = {site.label: "The queue is empty, but is_pending() does not return False."}
            elif pending and not (journals[site.origin].done or self.reply["problems"]):
                places[site.label] = "Files have been read, but none was acknowledged with XACK."
            self.reply["problems"] = places | self.reply["problems"]
        if not has_counts:
            return
        is_idle = not has_work and all(len(j.done) == len(j.entries) for j in journals.values())
        counts, expected = Counter(self.calls.counts()), 0
        job["dots"], job["earlier_dots"] = {}, due
        for origin, files in shown.items():
            times = [counts[file.word] // file.times for file in files]
            job["dots"][origin] = _pack(number > 0 for number in times)
            job["dots"][f"{origin}/twice"] = _pack(number > 1 for number in times)
            expected += sum(n * file.checksum for n, file in zip(times, files, strict=True))
            job["origins"][origin]["applied"] = sum(number > 0 for number in times)
        found = checksum(counts)
        job["digest"] = f"{zlib.crc32(str(found).encode()):08x}" * 2
        job["counts"] = {word: counts[word]} if word is not None else {}
        # The counts of a file that is being written, or that cannot be recognized, are unknown.
        is_known = is_idle and all(
            len(one.read().entries) == len(shown[origin]) and "adding" not in one.times
            for origin, one in journals.items()
        )
        job["solution"]["is_wrong"] = is_known and found != expected
        job["solution"]["top"] = counts.most_common(TOP_WORDS)
        job["solution"]["is_exact"] = found == sum(f.checksum for of in added.values() for f in of)

    def _notes(self, kind: str) -> dict[str, str]:
        return {path.stem: path.read_text() for path in sorted(self._site.notes.glob(f"*.{kind}"))}


def _job(
    plan: Plan, files: list[File], own: Journal, shown: dict[str, list[File]], has_work: bool
) -> dict[str, Any]:
    """Return the `JobFacts` that do not depend on the replica's counts."""
    now, times = time.time(), own.times
    due = sum(file.seconds < now - times.get("began", 0) for file in files)
    is_late = len(own.entries) < due and (plan.kind != "sample" or "began" not in times)
    is_waiting = has_work or is_late or "sent" in times
    moved = max(plan.created, times.get("began", 0), times.get("move", 0))
    stream = {"passed": now - times.get("began", now), "seconds": plan.seconds}
    nothing = dict.fromkeys(("applied", "dead", "revision", "retracted", "retracted_total"), 0)
    return {
        "name": plan.name, "created": plan.created, "digest": "", "published": True,
        "origins": {name: {**nothing, "total": len(files)} for name, files in shown.items()},
        "stats": {}, "dead": {}, "outcome": None, "manual_repair": True,
        "stream": None if plan.kind == "job" else stream | {"stopped": "sent" in times},
        "solution": {
            "began": "began" in times, "finished": "finished" in times,
            "has_work": has_work, "is_exact": False, "is_wrong": False,
            "top": [],
            "added": len(own.entries), "acknowledged": len(own.done),
            "stalled": now - moved if is_waiting and "finished" not in times else 0,
        },
    }  # fmt: skip


def _due(files: list[File], journal: Journal) -> list[bool]:
    """Return whether every replica should have each of the files that can be recognized."""
    before = time.time() - ARRIVAL_SECONDS
    finished = journal.times.get("finished", before)
    return [journal.done.get(n, finished) < before for n, file in enumerate(files) if file.times]


def _pack(bits: Iterable[bool]) -> str:
    """Return a bitmap in the form of `JobFacts`, in which the first file has bit 1."""
    digits = "0" + "".join("01"[bit] for bit in bits)
    digits += "0" * (-len(digits) % 8)
    return base64.b64encode(zlib.compress(int(digits, 2).to_bytes(len(digits) // 8))).decode()
