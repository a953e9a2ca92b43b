"""The operations that a solution provides for the commands that are marked `for_solutions`.

Each method takes the options of its command that make sense for a solution, and returns the same
kind of result as faultline's own word count does.
"""

from __future__ import annotations

import inspect
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import reduce
from operator import or_
from typing import Any, cast

from cgroups.common.wording import plural
from faultline.counts import words as word_counts
from faultline.history.verdict import Verdict
from faultline.jobs import option_values as allowed
from faultline.jobs.job_request import DURATION, RATE
from faultline.jobs.progress.job_state import facts_of, job_state
from faultline.jobs.progress.run_recording import save_verdict
from faultline.jobs.progress.stream_results import in_ms
from faultline.jobs.progress.top_words import table
from faultline.observe import runs
from faultline.observe.cluster_status import Status, gather
from faultline.observe.drift_explanation import explain
from faultline.runs import recovery
from faultline.runs.seconds import PERCENTILES
from faultline.solution import jobs
from faultline.solution.drivers import Drivers
from faultline.solution.host.records import END, Plan
from faultline.solution.recording import record
from faultline.solution.verify import verdict_lines, verify
from provision.host import solution_files
from provision.inventory.schema import Host, Inventory
from provision.inventory.units import ListOption, QuantityOption, listed
from provision.named_inventory import named_host, named_hosts
from provision.reporting.exit_codes import UsageError
from provision.reporting.formats import format_duration
from provision.reporting.output import with_program_name
from provision.reporting.result import Listener, Result, Verbatim
from wc.core.replies import Words

#: The files per second and the duration of the sample job, and the default duration of a stream.
SAMPLE_RATE, SAMPLE_SECONDS, STREAM_SECONDS = 3, 300, 30.0
Outcome = Result[Any]


def perform(
    command: str,
    inventory: Inventory,
    options: Mapping[str, Any],
    listener: Listener,
    usual: Callable[[], Outcome],
) -> Outcome:
    """Run a command on a solution. ``usual`` does what it would do on any other cluster."""
    with Drivers(inventory, listener) as drivers:
        operation = getattr(Solution(drivers, usual), command.replace("-", "_"))
        given = {name: value for name, value in options.items() if value not in ([], ())}
        taken = inspect.signature(operation).parameters
        if "_" not in taken and (others := sorted(given.keys() - taken.keys())):
            raise UsageError(
                f"--{others[0].strip('_').replace('_', '-')} only works with faultline's own word"
                f" count, but {inventory.path} runs your solution."
            )
        outcome: Outcome = operation(**given)
        return outcome


class Solution:
    def __init__(self, drivers: Drivers, usual: Callable[[], Outcome]) -> None:
        self._drivers, self._usual = drivers, usual
        self._inventory, self._say = drivers.inventory, drivers.listener.say

    def provision(self, check: bool = False, limit: ListOption = None, **_: object) -> Outcome:
        solution_files.code(self._inventory)  # fails early if there is no solution
        result = self._usual()
        if not (result.failed or result.unknown or check or limit):
            self._drivers.require("check")
        return result

    def connect(self, host: str | None = None) -> Outcome:
        target = named_host(self._inventory, "--host", host, self._inventory.solution_replicas)
        self._drivers.require("hello")
        enter = f"fab exec --host {target.name}"
        lines = [
            f"Your solution's Redis on {target.name} has no password. To look inside, run:",
            Verbatim(with_program_name(f"    {enter} redis-cli -h {target.address}")),
        ]
        place = {"host": target.name, "address": target.address, "port": 6379, "user": "default"}
        unused = {"socket": "", "password_file": "", "tls": None}
        return Result(place | unused | {"enter": with_program_name(enter)}, lines)

    def start_job(
        self,
        input: ListOption = None,
        name: str | None = None,
        top: QuantityOption = None,
        no_wait: bool = False,
        replace: bool = False,  # noqa: ARG002 - a solution has only one job
    ) -> Outcome:
        words = allowed.WORDS.optional("--top", top, 10)
        if inputs := listed(input, None):
            plan = self._start("job", name, inputs)
        elif name is not None:
            plan = self._drivers.plan(name)
        else:
            plan, no_wait = self._start("sample", None, [], SAMPLE_RATE, SAMPLE_SECONDS), True
            self._say(
                f"{SAMPLE_RATE} files of generated tweets arrive every second, for"
                f" {SAMPLE_SECONDS} s. Run `fab end-stream` to stop them sooner."
            )
        if no_wait:
            return self._leave_running(plan)
        return self._follow(plan, words)

    def stream(
        self,
        input: ListOption = None,
        name: str | None = None,
        top: QuantityOption = None,
        no_wait: bool = False,
        rate: QuantityOption = None,
        duration: QuantityOption = None,
    ) -> Outcome:
        if rate is None:
            raise UsageError("--rate is missing. Give the files per second, as in --rate 20.")
        words, inputs = allowed.WORDS.optional("--top", top, 10), listed(input, None)
        seconds = DURATION.optional("--duration", duration, 0.0 if inputs else STREAM_SECONDS)
        plan = self._start("stream", name, inputs, RATE.option("--rate", rate), seconds)
        if no_wait:
            return self._leave_running(plan)
        with suppress(KeyboardInterrupt):
            jobs.wait(self._drivers, plan)
        (self._drivers.folder / END).touch()
        return self._follow(plan, words)

    def end_stream(self, job: str | None = None) -> Outcome:
        name = self._drivers.plan(job).name
        (self._drivers.folder / END).touch()
        return Result({"job": name}, [f"No more files will be added to {name}."])

    def _start(self, *arguments: Any) -> Plan:
        earlier, plan = self._drivers.current_plan(), jobs.start(self._drivers, *arguments)
        erased = f", in place of {earlier.name} and its counts" if earlier else ""
        self._say(f"Started {plan.name} on your solution{erased}.")
        return plan

    def _leave_running(self, plan: Plan) -> Outcome:
        """Return once the job is under way, so that a broken solution is reported at once."""
        problems = jobs.first_problems(self._drivers, plan, is_sample := plan.kind == "sample")
        lines = problems or ["Run `fab status --watch` or `fab dashboard` to follow it."]
        answer = {"job": plan.name, "attached": False} | ({"sample": True} if is_sample else {})
        return Result(answer, lines, " ".join(problems))

    def _follow(self, plan: Plan, words: int) -> Outcome:
        stuck = jobs.wait(self._drivers, plan)
        is_exact = not stuck and jobs.settle(self._drivers)
        answer = record(self._drivers, plan, is_complete=is_exact)
        answer["stuck"] = stuck
        files, took = plural(answer["files"], "file"), format_duration(answer["seconds"])
        lines = [f"{plan.name}: {'complete' if is_exact else 'incomplete'}, {files} in {took}"]
        if plan.kind != "job":
            latency = (f"{name} {in_ms(answer['latency'][f'{name}_ms'])}" for name in PERCENTILES)
            lines += [f"latency {', '.join(latency)}", *map(recovery.line, answer["recoveries"])]
            lines.append("Run `fab timeline` to plot the latency and the faults.")
        if not is_exact:
            status = gather(self._drivers)
            reasons = [stuck] if stuck else [explain(status), *status["problems"]]
            return Result(answer | {"words": []}, [*lines, *reasons], " ".join(reasons))
        counts = self._counts(self._inventory.solution_replicas[:1]) if words else {}
        answer["words"] = [pair for one in counts.values() for pair in _most_common(one, words)]
        return Result(answer, [*lines, *(table(answer["words"]) if words else ())])

    def _counts(self, hosts: Sequence[Host]) -> dict[str, Counter[str]]:
        replies = self._drivers.require("counts", hosts)
        return {host: Counter(reply["counts"]) for host, reply in replies.items()}

    def top(
        self,
        limit: QuantityOption = None,
        job: str | None = None,
        host: ListOption = None,
        each: bool = False,
    ) -> Outcome:
        rows = allowed.ROWS.optional("--limit", limit, 10)
        return self._words(
            lambda counts: [word for word, _ in _most_common(counts, rows)], job, host, each
        )

    def count(
        self,
        words: ListOption = None,
        word: ListOption = None,
        job: str | None = None,
        host: ListOption = None,
        each: bool = False,
    ) -> Outcome:
        if not (wanted := [*" ".join(listed(words, None)).split(), *listed(word, None)]):
            raise UsageError("--words is missing. List the words to count, as in --words 'the of'.")
        return self._words(lambda _: wanted, job, host, each)

    def _words(
        self,
        choose: Callable[[Counter[str]], list[str]],
        job: str | None,
        host: ListOption,
        each: bool,
    ) -> Outcome:
        hosts = named_hosts(self._inventory, "--host", host, self._inventory.solution_replicas)
        name, states = self._drivers.plan(job).name, self._drivers.states()
        counts = self._counts(hosts if each or host else hosts[:1])
        words, facts, rows = choose(reduce(or_, counts.values())), facts_of(name, states), {}
        for one, found in counts.items():
            applied = sum(origin["applied"] for origin in facts[one]["origins"].values())
            rows[one] = {"applied": applied, "words": [(word, found[word]) for word in words]}
        state, first = job_state(name, states), hosts[0].name
        own = {"job": name, "host": first, "complete": True, "total": state and state.total}
        answer = word_counts.with_job_state(cast(Words, own | rows[first]), state)
        return word_counts.result_of(
            answer | {"replicas": rows} if len(rows) > 1 else answer, "file"
        )

    def heal(self, **_: object) -> Outcome:
        result = self._usual()
        if len(self._inventory.solution_replicas) > 1 and (
            job := (status := gather(self._drivers))["job"]
        ):
            self._say(explain(status))
            result.answer.update(
                job=job["name"], **{k: job[k] for k in ("missing", "needs_repair")}
            )
        return result

    def read_repair(self, job: str | None = None, check: bool = False) -> Outcome:
        if len(hosts := self._inventory.solution_replicas) < 2:
            raise UsageError("This solution has one Redis server, so there is nothing to repair.")
        plan, error, seconds = self._drivers.plan(job), "", 0.0
        with jobs.held_back(self._drivers, plan):
            before = after = gather(self._drivers)
            if not check:
                (reply,) = self._drivers.ask("repair", hosts[:1]).values()
                error, seconds = reply.get("error", ""), reply.get("seconds", 0.0)
                if not error:
                    jobs.settle(self._drivers)
                after = gather(self._drivers)
        moments = {"now": after} if check else {"before": before, "after": after}
        verdict = [f"On {hosts[0].name}, the repair failed. {error}"] if error else []
        verdict += [explain(after), *after["problems"]]
        job_after, replicas = after["job"], after["replicas"].values()
        is_right = bool(
            job_after
            and (after["converged"] or after["in_step"])
            and all(one["twice"] == one["missing"] == 0 for one in replicas)
            and not (error or job_after["miscounted"] or job_after["state"] == "incomplete")
        )
        answer = {"jobs": [plan.name], "seconds": seconds, "converged": is_right}
        answer |= {"missing": sum(one["missing"] or 0 for one in before["replicas"].values())}
        answer |= {"left": sum(one["missing"] or 0 for one in after["replicas"].values())}
        took = (
            []
            if check or error
            else [f"Your repair on {hosts[0].name} took {1000 * seconds:,.0f} ms."]
        )
        return Result(
            answer, [*_tables(moments), *took, *verdict], "" if is_right else " ".join(verdict)
        )

    def verify(self, job: str | None = None, limit: QuantityOption = None) -> Outcome:
        plan, shown = self._drivers.plan(job), allowed.ROWS.optional("--limit", limit, 10)
        answer = verify(self._drivers, plan, shown)
        if answer["verdict"] != "unknown":
            record(self._drivers, plan, is_complete=answer["verdict"] == "valid")
            save_verdict(self._inventory, plan.name, answer, self._drivers.listener)
        return Verdict(answer["verdict"], answer["reason"]).result(answer, verdict_lines(answer))

    def timeline(
        self, job: str | None = None, run: object = None, open: bool = False, all: bool = False
    ) -> Outcome:
        plan = self._drivers.current_plan()
        if run or not plan or job not in (None, plan.name):
            return self._usual()
        state = job_state(plan.name, self._drivers.states())
        path = record(self._drivers, plan, is_complete=bool(state and state.complete))["run"]
        return runs.timeline(
            lambda: self._inventory, path, None, self._drivers.listener, show=open, everything=all
        )


def _most_common(counts: Counter[str], limit: int) -> list[tuple[str, int]]:
    """Return the most frequent words, or all of them if ``limit`` is 0."""
    return sorted(counts.items(), key=lambda pair: (-pair[1], pair[0]))[: limit or None]


def _tables(moments: Mapping[str, Status]) -> Iterator[str]:
    from faultline.observe.status_screen import replica_table  # noqa: PLC0415 - rich is slow

    for moment, status in moments.items():
        yield f"{moment}:"
        yield from (Verbatim(f"  {line.plain}") for line in replica_table(status))
