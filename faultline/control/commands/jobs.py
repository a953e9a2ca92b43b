"""`fab start-job`, `retract` and `retry-dead`: arguments as typed in, an exit code out.

Exit code 1: some splits are dead, so the job is incomplete. With ``as_json`` standard output is one
JSON object; everything else goes to standard error.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import asdict
from functools import partial
from importlib import import_module
from threading import Thread
from typing import Any, TextIO

from faultline.control import options, progress_bar
from faultline.control import workers as worker_figures
from faultline.control.cluster import Answer, Cluster, HostError
from faultline.control.commands.results import top_words
from faultline.control.formats import plural
from faultline.control.jobs import (
    commit_variants,
    drift,
    input_patterns,
    job_list,
    job_start,
    revise_job,
)
from faultline.control.jobs.job_progress import follow
from faultline.control.jobs.job_results import (
    dead_lines,
    figures,
    outdated_line,
    revision_line,
    summary_lines,
)
from faultline.control.jobs.job_start import Request
from faultline.control.jobs.revise_job import Revision
from faultline.control.runs import recorded
from faultline.control.stream import sample
from provision.connect.factory import abilities
from provision.exit_codes import DONE, FAILED, INTERRUPTED, Interrupted, UsageError
from provision.inventory.model import Inventory
from provision.inventory.units import Typed, count
from provision.named_inventory import open_inventory
from provision.output import print_answer, print_json, print_text


def start_job(
    inventory_path: Typed,
    *,
    top: Typed,
    no_wait: bool,
    replace: bool,
    as_json: bool,
    **typed: Any,
) -> int:
    """Start a job, or attach to it, and follow it to its end. ``typed``: those of `job_request`."""
    inventory = open_inventory(inventory_path)
    limit = inventory.job.top if top is None else options.WORDS.option("--top", top)
    out = sys.stderr if as_json else sys.stdout
    is_bare = not typed["inputs"] and typed["name"] is None and not (replace or typed["update"])
    if is_bare and inventory.job.input:
        typed["inputs"] = [inventory.job.input]
        named = input_patterns.format_globs(inventory.job.input)
        print_text(f"counting {named}, the [job] input of {inventory.path}", out)
        print_text("other files: fab start-job --input '/path/*.txt'", out)
    elif is_bare and not any(typed[option] for option in ("split_size", "local", "commit")):
        typed["name"] = "sample"
        request = job_request(inventory, **typed)
        with Cluster(inventory) as cluster:
            if not (name := sample.running(cluster)):
                spec = sample.start(cluster, request)
                answer = {"job": spec["name"], "attached": False, "sample": True}
                print_answer(answer, sample.lines(spec), as_json=as_json)
                return DONE
        typed["name"] = name
    request = job_request(inventory, **typed)
    if replace and (typed["update"] or not request.name or not request.input):
        raise UsageError(
            "--replace: it needs --name NAME and --input '/path/*.txt', and no --update: the job "
            "of that name is deleted, and these files are counted anew"
        )
    if typed["update"]:
        return _revise(
            inventory,
            lambda cluster: revise_job.update(cluster, request),
            limit=limit,
            no_wait=no_wait,
            as_json=as_json,
        )
    return _run(inventory, request, limit, no_wait=no_wait, replace=replace, as_json=as_json)


def _run(
    inventory: Inventory,
    request: Request,
    limit: int,
    *,
    no_wait: bool,
    replace: bool,
    as_json: bool,
) -> int:
    out = sys.stderr if as_json else sys.stdout
    begun: list[str] = []
    with Cluster(inventory) as cluster:
        delete = partial(_delete_ended, cluster, out) if replace else None
        try:
            job = job_start.start(
                cluster, request, begun.append, delete, lambda text: print_text(text, out)
            )
            action = "attached to it" if job.attached else "started"
            if request.name not in ("", job.name):
                action += f" (you can still call it {request.name}, the name of a deleted job)"
            print_text(f"job {job.name}: {action}", out)
            warned = _warn(job.spec)
            if no_wait:
                answer: Answer = {"job": job.name, "attached": job.attached, **warned}
                more, outdated = _files_since(cluster, request, job)
                if as_json:
                    print_json(answer | more)
                return FAILED if outdated else DONE
            # Import what the end needs while the hosts already work.
            for module in ("faultline.control.runs.recording", "faultline.control.word_table"):
                Thread(target=import_module, args=(module,), daemon=True).start()
            with progress_bar.reporter(out) as report:
                progress = follow(cluster, job.spec, report, anew=not job.attached)
        except KeyboardInterrupt:
            if not begun:  # nothing has started on any host
                raise
            return _interrupted(out, begun[0], as_json)
        from faultline.control.runs.recording import try_to_record  # noqa: PLC0415
        from faultline.control.word_table import print_words  # noqa: PLC0415

        answer = _first_words(cluster, job.name, limit)
        complete = all(outcome["complete"] for outcome in progress.outcomes.values())
        if job.attached and progress.had_ended:
            hint = "--replace counts anew"
            print_text(f"job {job.name}: it had already ended; nothing was counted ({hint})", out)
        data = recorded.ask(cluster, job.name, job.spec["created"])
        workers = worker_figures.of_run(cluster, job.name, data)
        answer |= {"workers": workers, "repairs": drift.repairs(progress.outcomes)}
        for text in (*worker_figures.lines(workers), *summary_lines(job.spec, progress)):
            print_text(text, out)
        results = {"complete": complete, **figures(job.spec, progress)}
        answer |= {"attached": job.attached, **results}
        answer |= {"commit": commit_variants.commit_variant(job.spec), **warned}
        more, outdated = _files_since(cluster, request, job)
        if limit and not as_json:
            print_words(answer["words"])
        run = try_to_record(cluster, job.spec, results, recorded_data=data)
        if as_json:
            print_json(answer | more | {"run": run})
    return DONE if complete and not outdated else FAILED


def _warn(spec: Answer) -> Answer:
    """Warn on standard error if a job's counts may be wrong. Return {"warning": reason} or {}."""
    if not (reason := commit_variants.warning(spec)):
        return {}
    print_text(f"warning: {reason}", sys.stderr)
    return {"warning": reason}


def _delete_ended(cluster: Cluster, out: TextIO, name: str) -> None:
    """Delete a job that has ended. Raises JobError, HostError."""
    listing = job_list.ask(cluster)
    job_list.require_state(listing, name, running=False)
    later = job_list.delete(cluster, listing, [name])
    print_text(f"job {name}: deleted, to be counted anew", out)
    for host, reason in later.items():
        print_text(f"{host} will delete it once it is back ({reason})", out)


def _files_since(cluster: Cluster, request: Request, job: job_start.Job) -> tuple[Answer, bool]:
    """Compare an existing job's files with those on disk, and warn on standard error of changes.

    Returns {"files": {"new", "changed", "deleted", "maybe_changed"}}, and True if there are certain
    changes. The numbers are None if a host does not answer. Returns {} and False for a job that was
    just started.
    """
    if not job.attached or not request.input:
        return {}, False
    try:
        changes = revise_job.changes_since(cluster, job.spec)
    except (HostError, job_start.JobError) as error:
        print_text(
            f"job {job.name}: cannot check whether its files have changed: {error}", sys.stderr
        )
        return {"files": None}, False
    if changes != Revision():
        print_text(outdated_line(job.name, changes), sys.stderr)
    files = {key: vars(changes)[key] for key in ("new", "changed", "deleted", "maybe_changed")}
    return {"files": files}, changes.is_certain


def _first_words(cluster: Cluster, job: str, limit: int) -> Answer:
    """Return what `top_words` does, but no words for a limit of 0, and all for EVERY_WORD."""
    # To a host, 0 means all words.
    answer = top_words(cluster, job, 0 if limit == options.EVERY_WORD else max(1, limit))
    return answer | {"words": answer["words"][:limit]}


def job_request(
    inventory: Inventory,
    *,
    inputs: Sequence[str] | None,
    name: Typed,
    tokenizer: Typed,
    encoding_errors: Typed,
    split_size: Typed,
    local: bool,
    no_speculation: bool,
    write_quorum: Typed,
    workers: Typed,
    publish: Typed,
    commit: Typed,
    update: bool,
    repair: Typed = None,
) -> Request:
    """Check the options of `start-job`, and add the inventory's defaults. Raises UsageError."""
    if update and not name:
        raise UsageError("--update: name the job whose files have changed, --name NAME")
    if update and (publish or repair):
        option = "--publish" if publish else "--repair"
        raise UsageError(
            f"{option}: a job keeps what it was started with; leave it out of --update"
        )
    if repair is not None:
        repair = options.REPAIR.option("--repair", repair)
    if not inputs and not name:
        raise UsageError("--input is missing: name the files to count, --input '/path/*.txt'")
    if local and abilities(inventory).is_local:
        raise UsageError("--local: the hosts of this cluster are one machine, and share its files")
    if workers is not None and (local or not inventory.job.shared_files):
        raise UsageError("--workers: each host counts its own files here, so all are needed")
    all_workers = inventory.workers.per_host * len(inventory.hosts)
    defaults = inventory.job
    if write_quorum is not None and inventory.redis.replication == "wait":
        raise UsageError(
            '--write-quorum: not with replication = "wait", where [workers] write_quorum in the'
            f" inventory ({inventory.workers.write_quorum}) holds for all jobs"
        )
    return Request(
        input=input_patterns.joined(inputs or ()),
        name=name or "",
        tokenizer=options.TOKENIZER.option("--tokenizer", tokenizer or defaults.tokenizer),
        encoding_errors=options.ENCODING_ERRORS.option(
            "--encoding-errors", encoding_errors or defaults.encoding_errors
        ),
        split_size=options.SPLIT_SIZE.option(
            "--split-size", str(defaults.split_size) if split_size is None else split_size
        ),
        shared=defaults.shared_files and not local,
        speculate=not no_speculation,
        write_quorum=(
            0  # the inventory's
            if write_quorum is None
            else count(1, len(inventory.replicas)).option("--write-quorum", write_quorum)
        ),
        workers=0 if workers is None else count(1, all_workers).option("--workers", workers),
        publish=None if publish is None else options.PUBLISH.option("--publish", publish),
        commit=commit_variants.option(commit, inventory, publish=publish, update=update),
        repair=repair if len(inventory.replicas) > 1 else None,  # one replica needs no repair
    )


def _interrupted(out: TextIO, job: str, as_json: bool) -> int:
    """Say after a Ctrl-C that the job keeps running. Raises Interrupted with `as_json`."""
    message = f"job {job} keeps running; follow it: fab start-job --name {job}"
    if as_json:
        raise Interrupted(message) from None
    print_text(f"\n{message}", out)
    return INTERRUPTED


def _revise(
    inventory: Inventory,
    change: Callable[[Cluster], tuple[Answer, Revision]],
    *,
    limit: int,
    no_wait: bool,
    as_json: bool,
) -> int:
    """Revise a job's files, and follow it until every replica has the new counts."""
    out, start = sys.stderr if as_json else sys.stdout, time.time()
    with Cluster(inventory) as cluster:
        spec, changes = change(cluster)
        name = spec["name"]
        print_text(revision_line(name, changes), out)
        answer: Answer = {"job": name, "files": asdict(changes), **_warn(spec)}
        complete = True
        if not no_wait:
            with progress_bar.reporter(out) as report:
                progress = follow(cluster, spec, report, anew=False)
            complete = all(outcome["complete"] for outcome in progress.outcomes.values())
            answer |= _first_words(cluster, name, limit) | {"complete": complete}
            print_text(f"job {name}: {'up to date' if complete else 'incomplete'}", out)
            for text in dead_lines(progress):
                print_text(text, out)
            if limit and not as_json:
                from faultline.control.word_table import print_words  # noqa: PLC0415 - as above

                print_words(answer["words"])
            if changes != Revision():
                from faultline.control.runs.recording import try_to_record  # noqa: PLC0415

                ended = {"complete": complete, **figures(spec, progress)}
                answer["run"] = try_to_record(cluster, spec, ended, start)
        if as_json:
            print_json(answer)
    return DONE if complete else FAILED


def retract(
    inventory_path: Typed,
    *,
    inputs: Sequence[str] | None,
    job: Typed,
    no_wait: bool,
    as_json: bool,
) -> int:
    inventory = open_inventory(inventory_path)
    if not inputs:
        raise UsageError("--input is missing: name the files to retract, --input '/path/*.txt'")
    patterns = input_patterns.joined(inputs)
    return _revise(
        inventory,
        lambda cluster: revise_job.retract(cluster, job or "", patterns),
        limit=0,
        no_wait=no_wait,
        as_json=as_json,
    )


def retry_dead(inventory_path: Typed, *, job: Typed, as_json: bool) -> int:
    inventory = open_inventory(inventory_path)
    with Cluster(inventory) as cluster:
        spec, revived = job_start.retry_dead(cluster, job or "")
    name = spec["name"]
    text = f"job {name}: no split is dead"
    if revived:
        text = (
            f"job {name}: {plural(revived, 'split is', 'splits are')} tried again; "
            f"`fab start-job --name {name}` follows"
        )
    print_answer({"job": name, "revived": revived}, [text], as_json=as_json)
    return DONE
