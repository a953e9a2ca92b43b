"""Run a job on an engine and publish its output, without a faultline cluster."""

from __future__ import annotations

import argparse
import shutil
import sys
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import replace
from typing import Any

from cgroups.common.wording import plural, sentence
from wc.core.files.user_paths import absolute
from wc.inputs import storage
from wc.mapreduce import contents, mit_lab_files, summary
from wc.mapreduce.engines import ENGINES
from wc.mapreduce.engines.base import Engine
from wc.mapreduce.errors import UsageError
from wc.mapreduce.job import Counters, MapReduceJob
from wc.mapreduce.loading import environment
from wc.mapreduce.output import PART, publish, require_available
from wc.mapreduce.standalone.planning import plan
from wc.mapreduce.standalone.stored_job import StoredJob


def run(options: argparse.Namespace) -> dict[str, Any]:
    """Run a job and return its statistics (see wc/mapreduce/summary.py).

    May raise AppError, InputError, BadInput, DamagedRun, UsageError or OSError.
    """
    require_available(options.output)
    if options.keep:
        options.keep.mkdir(parents=True, exist_ok=True)
    began, output = time.monotonic(), absolute(options.output)
    with ExitStack() as cleanup, ExitStack() as stored_files:
        job, sample, escapes, warnings = plan(options, cleanup)
        cleanup.callback(shutil.rmtree, job.folder, ignore_errors=True)
        job.make_folder()
        with ENGINES[options.engine](options.address, job) as engine:
            job = _check_workers(engine, job, options, stored_files)
            if sample:
                with environment.restored():  # The sequential engine loads the app here.
                    warnings += next(engine.run(replace(job, splits=sample), "check_combiner", [0]))
            counted = _progress("map", engine.run(job, "map", list(job.splits)), len(job.splits))
            summary.require_usable_records(counted)
            if options.keep:
                if isinstance(job, StoredJob):
                    job.fetch(job.splits)
                mit_lab_files.write_intermediate(job, options.keep)
            reduced = engine.run(job, "reduce", range(job.reduces))
            counted += _progress("reduce", reduced, job.reduces)
        if isinstance(job, StoredJob):
            _fetch_output(job, stored_files)
        if options.keep:
            mit_lab_files.write_results(job, options.keep)
        notes = job.notes()
        contents.record(job.output, escapes=escapes)
        _publish(job, output)
    figures = summary.figures(counted, notes)
    return {
        "output": options.output,
        "maps": len(job.splits),
        "reduces": job.reduces,
        "seconds": round(time.monotonic() - began, 3),
        **figures,
        "warnings": [*figures["warnings"], *warnings],
    }


def _check_workers(
    engine: Engine, job: MapReduceJob, options: argparse.Namespace, cleanup: ExitStack
) -> MapReduceJob:
    """Return a version of the job that every worker can run, or raise UsageError."""
    seen = engine.ask_workers(job, "sees_folder")
    without = sorted(worker for worker, sees in seen.items() if not sees)
    if seen and options.address and storage.is_url(options.output) and not options.folder:
        # Prefer the store even if these workers see our directory, because others may join later.
        stored = StoredJob.of(job, options.output)
        cleanup.callback(stored.remove_stored_files)
        if not (problem := _problem(engine, stored)):
            return stored
        if without:
            raise UsageError(problem)
    if without:
        raise UsageError(
            f"{_workers(without)} cannot write to {job.folder}. Set --folder to a directory that "
            "is shared with all workers, or use an object store for --output."
        )
    if problem := _problem(engine, job):
        raise UsageError(problem)
    return job


def _problem(engine: Engine, job: MapReduceJob) -> str:
    problems = engine.ask_workers(job, "problem")
    failed = sorted(worker for worker, problem in problems.items() if problem)
    return f"{_workers(failed)} cannot run the job. {problems[failed[0]]}" if failed else ""


def _workers(names: list[str]) -> str:
    others = f" and {plural(len(names) - 1, 'other')}" if len(names) > 1 else ""
    return f"Worker {names[0]}{others}"


def _fetch_output(job: StoredJob, stored_files: ExitStack) -> None:
    parts = [PART.format(number) for number in range(job.reduces)]
    try:
        job.fetch(f"{directory}/{part}" for directory in ("output", "notes") for part in parts)
    except OSError as error:
        stored_files.pop_all()
        raise UsageError(
            f"Cannot collect the output. {sentence(error)} "
            f"The complete output was saved in {job.url}/output."
        ) from error
    stored_files.close()


def _progress(phase: str, answers: Iterator[Counters], total: int) -> Counters:
    """Add up the task counters as they arrive, showing progress if stderr is a terminal."""
    counted: Counters = Counter()
    for number, answer in enumerate(answers, 1):
        counted.update(answer)
        if sys.stderr.isatty():
            end = "\n" if number == total else ""
            print(f"\r{phase} {number}/{total}", end=end, file=sys.stderr, flush=True)
    return counted


def _publish(job: MapReduceJob, output: str) -> None:
    try:
        publish(job.output, output)
    except OSError as error:
        rescued = job.output.rename(f"{job.folder}-output")
        raise UsageError(
            f"Cannot write to --output {output}: {sentence(error)} "
            f"The complete output was saved in {rescued}."
        ) from error
