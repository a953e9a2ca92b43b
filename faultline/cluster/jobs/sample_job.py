"""The sample job, which streams sample text (wc/inputs/sample_text.py) and uses manual repair."""

from __future__ import annotations

import re
from dataclasses import replace

from faultline.cluster.jobs import job_lookup
from faultline.cluster.jobs.job_request import DEFAULT_BYTES, JobRequest
from faultline.cluster.jobs.progress.job_state import ask, facts_of, job_state
from faultline.cluster.jobs.submit_job import submit_stream
from faultline.cluster.wc_client.job_hosts import JobHosts
from provision.connect.factory import capabilities
from provision.connect.hosts import results_or_raise
from wc.jobs.manifests.schedule import Schedule
from wc.jobs.spec import JobSpec, Stream
from wc.requests.stream_requests import WriteSample

#: The rate in files per second (about 20% of one core), and the duration in seconds.
RATE, SECONDS = 8, 150
NAME = re.compile(r"sample-(\d+)")


def running(cluster: JobHosts) -> str:
    """Return the name of the running sample job, or an empty string.

    Raises HostError if the hosts cannot be queried.
    """
    for name in filter(NAME.fullmatch, reversed(job_lookup.list_names(cluster).jobs)):
        if "/.sample/" in job_lookup.require(cluster, name).input:  # skip user jobs with such names
            state = job_state(name, answers := ask(cluster, name))
            # A finished sample looks unfinished while a replica that lost it is being repaired.
            jobs = [job for host, job in facts_of(name, answers).items() if host in job["origins"]]
            had_ended = jobs and all(job.get("has_ever_ended") for job in jobs)
            return "" if had_ended or (state and state.ended) else name
    return ""


def start(cluster: JobHosts, request: JobRequest) -> JobSpec:
    """Start a sample job and return its specification.

    Raises JobError if the job cannot be started, or HostError if a request to a host fails.
    """
    origins = cluster.inventory.origins
    # The text is written to a host's own directory, which other machines cannot see.
    shared = request.shared and capabilities(cluster.inventory).is_local
    writers, files = (origins[:1], len(origins)) if shared else (origins, 1)
    written = cluster.call_each(writers, WriteSample(files=files))
    names = job_lookup.list_names(cluster)
    used = [int(found[1]) for n in (*names.jobs, *names.deleted) if (found := NAME.fullmatch(n))]
    schedule = Schedule(begins=0.0, seconds=float(SECONDS), rate=float(RATE), loop=True)
    repair = "manual" if len(origins) > 1 else "auto"
    request = replace(
        request,
        input="\n".join(answer["input"] for answer in results_or_raise(written).values()),
        name=f"sample-{max(used, default=0) + 1}",
        defaults=request.defaults | {"local": not shared, "repair": repair},
        stream=Stream(schedule, most_bytes=DEFAULT_BYTES),
    )
    return submit_stream(cluster, request).spec


def lines(spec: JobSpec) -> list[str]:
    """Describe the new sample job and suggest what to run next."""
    manual = ["Automatic repair is off for this job. Run `fab read-repair` if replicas diverge."]
    return [
        f"job {spec.name}: started, will run for {SECONDS} s",
        f"Counting sample text (the Python language reference) at {RATE} files per second.",
        *(manual if spec.manual_repair else []),
        "To count your own files, add --input '/path/*.txt' or set [job] input.",
        "Next, try `fab slow-worker --cpu 50`, or run `fab start-job` to follow the job.",
    ]
