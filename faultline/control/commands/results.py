"""`fab top`, `count`, `verify` and `read-repair`: arguments as typed in, an exit code out.

Exit code 1: counts or replicas differ. With ``as_json`` standard output is one JSON object;
everything else goes to standard error.
"""

from __future__ import annotations

import json
import time
from collections.abc import Sequence
from contextlib import suppress

from faultline.control import options
from faultline.control import verify as verify_job
from faultline.control.cluster import Answer, Cluster, require_counting
from faultline.control.formats import plural
from faultline.control.jobs import each_replica, job_start
from faultline.control.jobs.job_results import absence_lines, verdict_lines
from faultline.control.jobs.job_state import ask, job_state, latest
from faultline.control.mapreduce.verifying import verdict_line
from faultline.control.progress_bar import show_activity
from faultline.control.read_repair import read_repair as repair_replicas
from faultline.control.read_repair import repair_lines, replica_names
from faultline.control.stream import sample
from provision.exit_codes import DONE, FAILED, CommandError, UsageError
from provision.inventory.model import Host
from provision.inventory.units import Typed
from provision.named_inventory import open_inventory
from provision.output import print_answer, print_json, print_text

#: The default of `verify --limit`, as typed.
DIFFERENCES = "10"


def top_words(
    cluster: Cluster,
    job: str,
    limit: int,
    *,
    repair_first: bool = False,
    hosts: Sequence[Host] = (),
) -> Answer:
    """Return a job's most frequent words, from the first host that answers. Raises HostError."""
    words = ["top", "--job", job, "--limit", str(limit), *(["--repair"] if repair_first else [])]
    return cluster.first(
        lambda host: cluster.ask(host, *words), hosts or cluster.inventory.replicas
    )


def top(
    inventory_path: Typed,
    *,
    job: Typed,
    limit: Typed,
    repair_first: bool,
    as_json: bool,
    host: Typed = None,
    each: bool = False,
) -> int:
    inventory = open_inventory(inventory_path)
    maximum = inventory.job.top if limit is None else options.ROWS.option("--limit", limit)
    hosts = each_replica.chosen(inventory, host, each=each)
    with Cluster(inventory) as cluster:
        name, state = _state(cluster, job or "")
        answer = top_words(cluster, name, maximum, repair_first=repair_first, hosts=hosts)
        answer |= _state(cluster, name)[1] if repair_first else state
        if len(hosts) > 1 or each:
            words = each_replica.top(cluster, name, maximum, hosts)
            return _side_by_side(answer, each_replica.count(cluster, name, words, hosts), as_json)
    if as_json:
        print_json(answer)
    else:
        # Programs need no tables, and rich takes long to import.
        from faultline.control.word_table import print_words  # noqa: PLC0415

        for text in repair_lines(answer["repair"], check=False) if repair_first else []:
            print_text(text)
        print_text(_title(answer))
        print_words(answer["words"])
    return DONE


def _side_by_side(answer: Answer, replicas: dict[str, Answer], as_json: bool) -> int:
    """Print the counts of several replicas. The exit code is FAILED if one does not answer."""
    lines = repair_lines(answer["repair"], check=False) if "repair" in answer else []
    lines += [f"{answer['job']}: {answer.get('headline', answer['state'])}"]
    lines += [f"  waits for {reason}" for reason in answer["waits_for"]]
    lines += each_replica.lines(replicas)
    print_answer(answer | {"replicas": replicas}, lines, as_json=as_json)
    return FAILED if any("error" in replica for replica in replicas.values()) else DONE


def _state(cluster: Cluster, job: str) -> tuple[str, Answer]:
    """Return the name of the named or latest job, and the state of the whole job.

    Call it before asking a replica for words, so that the words are never older than the state.
    Raises JobError, HostError.
    """
    answers = ask(cluster, job)
    name = job or latest(answers.values())
    if any(a["job"] is None or a["job"]["name"] != name for a in answers.values()):
        # Some replica lacks the job, because it was deleted, is new, or does not exist.
        name = str(job_start.require(cluster, job)["name"])
        answers = ask(cluster, name)
    current = job_state(name, answers)
    unknown = {"state": "unknown", "complete": False, "waits_for": [], "unreachable": {}}
    return name, current.figures() if current else unknown


def _title(answer: Answer) -> str:
    total = "? splits" if answer["total"] is None else plural(answer["total"], "split")
    state = answer.get("headline", answer["state"])
    lines = [
        f"{answer['job']} on {answer['host']}: {state}, {answer['applied']}/{total}",
        *(f"  waits for {reason}" for reason in answer["waits_for"]),
    ]
    if not answer["waits_for"]:  # else it waits for these hosts
        lines += [f"  without {name} ({reason})" for name, reason in answer["unreachable"].items()]
    return "\n".join(lines)


def count(
    inventory_path: Typed,
    *,
    words: Typed,
    word: Sequence[str] | None,
    job: Typed,
    as_json: bool,
    host: Typed = None,
    each: bool = False,
) -> int:
    inventory = open_inventory(inventory_path)
    hosts = each_replica.chosen(inventory, host, each=each)
    requested = [*(words or "").split(), *(word or ())]
    if not requested:
        raise UsageError("--words is missing: name the words, --words 'the of'")
    for index, item in enumerate(requested):
        try:  # in an ASCII locale Python leaves other bytes undecoded
            requested[index] = item.encode(errors="surrogateescape").decode()
        except UnicodeError:
            raise UsageError(f"--words {item!r}: not UTF-8, as every counted word is") from None
    with Cluster(inventory) as cluster:
        name, state = _state(cluster, job or "")
        answer = cluster.first(
            lambda host: cluster.ask(host, "count", "--job", name, stdin=json.dumps(requested)),
            hosts or inventory.replicas,
        )
        answer |= state
        if len(hosts) > 1 or each:
            replicas = each_replica.count(cluster, name, requested, hosts)
            return _side_by_side(answer, replicas, as_json)
    if as_json:
        print_json(answer)
    else:
        from faultline.control.word_table import print_words  # noqa: PLC0415 - as above

        print_text(_title(answer))
        print_words(answer["words"])
        for text in absence_lines(answer):
            print_text(text)
    return DONE


def verify(
    inventory_path: Typed, *, job: Typed, limit: Typed, without: Typed, as_json: bool
) -> int:
    inventory = open_inventory(inventory_path)
    require_counting(inventory)
    without_hosts = replica_names("--without", without, inventory)
    if len(without_hosts) == len(inventory.replicas):
        raise UsageError("--without: at least one replica must be left to compare")
    maximum = options.ROWS.option("--limit", limit or DIFFERENCES)
    started = time.monotonic()
    with Cluster(inventory) as cluster, show_activity() as report:
        report("recounting serially")
        answer = verify_job.verify(cluster, job or "", maximum, report, without_hosts)
        from faultline.control.runs import recording  # noqa: PLC0415 - only needed here

        if sample.NAME.fullmatch(answer["job"]) and answer["verdict"] != "unknown":
            with suppress(CommandError):  # nobody follows a sample, so it has no run yet
                recording.record_now(cluster, job_start.require(cluster, answer["job"]))
    recording.note_verdict(inventory, answer["job"], answer)
    is_map_reduce, seconds = "parts" in answer, time.monotonic() - started
    lines = [verdict_line(answer)] if is_map_reduce else verdict_lines(answer, seconds)
    print_answer(answer, lines, as_json=as_json)
    return verify_job.EXIT[answer["verdict"]]


def read_repair(
    inventory_path: Typed, *, job: Typed, sources: Typed, targets: Typed, check: bool, as_json: bool
) -> int:
    inventory = open_inventory(inventory_path)
    from_ = replica_names("--from", sources, inventory)
    to = replica_names("--to", targets, inventory)
    with Cluster(inventory) as cluster:
        if job:
            job = str(job_start.require(cluster, job)["name"])
        with show_activity() as report:
            report("comparing the replicas" if check else "comparing and repairing the replicas")
            answer = repair_replicas(cluster, job or "", from_, to, check=check)
    print_answer(answer, repair_lines(answer, check=check), as_json=as_json)
    return DONE if answer["converged"] else FAILED
