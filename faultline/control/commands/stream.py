"""`fab stream` and `fab end-stream`: arguments as typed in, an exit code out.

Exit code 1: some files were given up or shed, or with `--rate max` every rate was too high.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from dataclasses import replace
from typing import Any, TextIO

from faultline.control import options
from faultline.control import workers as worker_figures
from faultline.control.cluster import Answer, Cluster, HostError
from faultline.control.commands.jobs import job_request
from faultline.control.commands.results import top_words
from faultline.control.jobs import drift, job_start
from faultline.control.jobs.job_progress import Progress, follow
from faultline.control.jobs.job_start import JobError, Request
from faultline.control.runs import recorded
from faultline.control.runs.folder import SHED
from faultline.control.runs.recording import try_to_record
from faultline.control.stream import max_rate, starting, summary, view
from faultline.control.stream.options import stream_options
from provision.exit_codes import DONE, FAILED, Interrupted, UsageError
from provision.inventory.model import Host
from provision.inventory.units import Typed
from provision.named_inventory import open_inventory
from provision.output import print_answer, print_json, print_text


def stream(
    inventory_path: Typed,
    *,
    inputs: Sequence[str] | None,
    name: Typed,
    tokenizer: Typed,
    encoding_errors: Typed,
    top: Typed,
    no_wait: bool,
    as_json: bool,
    repair: Typed = None,
    **typed: Any,
) -> int:
    """Start a stream, and follow it to its end. ``typed``: those of `stream_options`."""
    inventory = open_inventory(inventory_path)
    limit = inventory.job.top if top is None else options.WORDS.option("--top", top)
    if finds_rate := typed["rate"] == "max":
        typed["rate"] = "1"
    settings = stream_options(**typed)
    if bool(inputs) == bool(typed["watch"]):
        raise UsageError(
            "say which files to send, by one of --input '/path/*.txt' and --watch /path"
        )
    workers = inventory.workers
    if settings["policy"] == "scale" and workers.max_per_host <= workers.per_host:
        raise UsageError(
            f"--policy scale: {inventory.path} allows no more workers than run always; set "
            f"[workers] max_per_host above {workers.per_host}, and run fab provision"
        )
    request = job_request(
        inventory,
        inputs=inputs or [f"{settings['watch']}/*"],
        name=name,
        tokenizer=tokenizer,
        encoding_errors=encoding_errors,
        split_size=None,
        local=False,
        no_speculation=False,
        write_quorum=None,
        workers=None,
        publish=None,
        commit=None,
        update=False,
        repair=repair,
    )
    records = 0
    if request.tokenizer == "tweets-csv":  # the unit is a batch of tweets
        records, schedule = settings["schedule"]["batch"], settings["schedule"]
        settings |= {"schedule": {**schedule, "batch": 1}}
    request = replace(request, stream=settings, records=records)
    out = sys.stderr if as_json else sys.stdout
    with Cluster(inventory) as cluster:
        if finds_rate:
            return max_rate.find(cluster, request, out, as_json=as_json)
        spec = start(cluster, request, out)
        if no_wait:
            if as_json:
                print_json({"job": spec["name"]})
            return DONE
        answer = watch(cluster, spec, out)
        words = top_words(cluster, spec["name"], max(1, limit))["words"][:limit]
    if as_json:
        print_json(answer | {"words": words})
    elif limit:
        from faultline.control.word_table import print_words  # noqa: PLC0415 - takes long to import

        print_words(words)
    return DONE if answer["complete"] else FAILED


def start(cluster: Cluster, request: Request, out: TextIO) -> Answer:
    """Start a stream. Returns its specification. Raises JobError, HostError."""
    spec = starting.start(cluster, request, lambda text: print_text(text, out))
    action = "started"
    if request.name not in ("", spec["name"]):
        action += f" (you can still call it {request.name}, the name of a deleted job)"
    print_text(f"stream {spec['name']}: {action}", out)
    return spec


def watch(cluster: Cluster, spec: Answer, out: TextIO) -> Answer:
    """Follow a stream to its end, print a summary, and return its figures.

    The first Ctrl-C ends the stream; the second raises Interrupted.
    """
    try:
        progress = _follow(cluster, spec, out)
    except KeyboardInterrupt:
        print_text("\nsending stopped; counting the files already sent (Ctrl-C: leave now)", out)
        try:
            _end(cluster, spec)
            progress = _follow(cluster, spec, out)
        except KeyboardInterrupt:
            raise Interrupted(
                f"stream {spec['name']} still counts the files already sent; fab status shows it"
            ) from None
    data = recorded.ask(cluster, spec["name"], spec["created"])
    figures = summary.figures(spec, progress, data)
    workers = worker_figures.of_run(cluster, spec["name"], data)
    for line in (*worker_figures.lines(workers), *summary.lines(spec["name"], figures, progress)):
        print_text(line, out)
    run = try_to_record(cluster, spec, figures, recorded_data=data)
    if run and figures["shed"]:
        print_text(f"{run}/{SHED} names the files that were shed", out)
    repairs = drift.repairs(progress.outcomes)
    return {"job": spec["name"], **figures, "workers": workers, "repairs": repairs, "run": run}


def _follow(cluster: Cluster, spec: Answer, out: TextIO) -> Progress:
    with view.reporter(cluster, spec, out) as report:
        return follow(cluster, spec, report)


def end_stream(inventory_path: Typed, *, job: Typed, as_json: bool) -> int:
    inventory = open_inventory(inventory_path)
    with Cluster(inventory) as cluster:
        spec = job_start.require(cluster, job or "")
        was_running = _end(cluster, spec)
    text = f"stream {spec['name']} had already ended"
    if was_running:
        text = f"stream {spec['name']}: sending stopped; the files already sent are counted"
    print_answer({"job": spec["name"]}, [text], as_json=as_json)
    return DONE


def _end(cluster: Cluster, spec: Answer) -> bool:
    """End a stream. Returns False if it had ended before. Raises JobError if it is none, or if a
    host does not answer and so goes on."""
    name = spec["name"]
    if not spec.get("stream"):
        raise JobError(f"job {name} is no stream; fab cancel-job --job {name} ends and deletes it")
    hosts = job_start.all_origins(cluster, spec)
    answers = cluster.on_all(lambda host: cluster.ask(host, "end-stream", "--job", name), hosts)
    if failed := [answer for answer in answers.values() if isinstance(answer, HostError)]:
        raise JobError(
            f"stream {name} still runs; hosts not stopped: {'; '.join(map(str, failed))}; "
            f"run fab end-stream --job {name} again once they answer"
        )
    return any(isinstance(a, HostError) or not a.get("had_ended") for a in answers.values())


def _windows(cluster: Cluster, job: str) -> tuple[list[Answer], dict[str, str]]:
    """Return the windows of all replicas, as one that was cut off may lack some, and the hosts that
    do not answer, with the reasons. Raises HostError if none does."""

    def ask(host: Host) -> list[Answer]:
        return list(cluster.ask(host, "windows", "--job", job)["windows"])

    answers = cluster.on_all(ask, cluster.inventory.replicas)
    errors = {name: answer for name, answer in answers.items() if isinstance(answer, HostError)}
    if len(errors) == len(answers):
        raise next(iter(errors.values()))
    by_begin = {
        window["from"]: window
        for answer in answers.values()
        if not isinstance(answer, HostError)
        for window in answer
    }
    silent = {name: error.reason for name, error in errors.items()}
    return [by_begin[begin] for begin in sorted(by_begin)], silent


def windows(inventory_path: Typed, *, job: Typed, limit: Typed, as_json: bool) -> int:
    inventory = open_inventory(inventory_path)
    maximum = 5 if limit is None else options.WORDS.option("--limit", limit)
    with Cluster(inventory) as cluster:
        name = job_start.require(cluster, job or "")["name"]
        found, silent = _windows(cluster, name)
    for window in found:
        window["words"] = window["words"][:maximum]
    if as_json:
        print_json({"job": name, "windows": found, "silent": silent})
        return DONE
    if found:
        from faultline.control.word_table import print_windows  # noqa: PLC0415 - as above

        print_windows(found)
    else:
        print_text(f"job {name} has no window yet; fab stream --window 10s keeps some")
    for host, reason in silent.items():
        print_text(f"{host} does not answer, and may have more windows: {reason}")
    return DONE
