"""The sample job, which streams sample text (wc/inputs/sample_text.py) and uses manual repair."""

from __future__ import annotations

import re
from dataclasses import replace

from faultline.cluster.jobs import job_lookup
from faultline.cluster.jobs.options.job_request import JobRequest
from faultline.cluster.jobs.options.stream_options import IN_FLIGHT_BYTES
from faultline.cluster.jobs.progress.job_queries import ask, facts_of, job_state
from faultline.cluster.wc_client.job_hosts import JobHosts
from provision.connect.factory import capabilities
from provision.connect.hosts import results_or_raise
from wc.jobs.manifests.schedule import Schedule
from wc.jobs.spec import JobSpec, Stream
from wc.requests.stream_requests import WriteSample

#: Counting at this rate takes about 20% of one core.
FILES_PER_SECOND = 8
DURATION_SECONDS = 150
NAME = re.compile(r"sample-(\d+)")


def find_running(cluster: JobHosts) -> str | None:
    """Return the name of the latest sample job if it is still running, or else None.

    Raises HostError if the hosts cannot be queried.
    """
    for name in reversed(job_lookup.list_names(cluster).jobs):
        if _is_sample(cluster, name):
            return None if _has_ended(cluster, name) else name
    return None


def _is_sample(cluster: JobHosts, name: str) -> bool:
    if not NAME.fullmatch(name):
        return False
    # Check the input too, because a user may have chosen such a name for another job.
    return "/.sample/" in job_lookup.require(cluster, name).input


def _has_ended(cluster: JobHosts, name: str) -> bool:
    """Return True if a sample job has finished, even if it is now being repaired."""
    replies = ask(cluster, name)
    state = job_state(name, replies)
    if state and state.ended:
        return True

    # A finished sample looks unfinished while a replica that lost it is being repaired, so also
    # check whether its origins remember finishing it.
    facts_by_host = facts_of(name, replies)
    origin_facts = [facts for host, facts in facts_by_host.items() if host in facts.origins]
    if not origin_facts:
        return False
    return all(facts.has_ever_ended for facts in origin_facts)


def prepare(cluster: JobHosts, request: JobRequest) -> JobRequest:
    """Write the sample text on the hosts, and return the request for a stream that counts it.

    Raises HostError if a request to a host fails.
    """
    origins = cluster.inventory.origins

    # The text is written to a host's own directory, which other machines cannot see.
    is_shared = request.shared and capabilities(cluster.inventory).is_local
    if is_shared:  # One host writes a file for every origin.
        results = cluster.call_each(origins[:1], WriteSample(files=len(origins)))
    else:
        results = cluster.call_each(origins, WriteSample(files=1))

    name = _next_name(job_lookup.list_names(cluster))
    globs = [reply.input for reply in results_or_raise(results).values()]
    repair = "manual" if len(origins) > 1 else "auto"
    schedule = Schedule(
        begins=0.0, seconds=float(DURATION_SECONDS), rate=float(FILES_PER_SECOND), loop=True
    )

    return replace(
        request,
        input="\n".join(globs),
        name=name,
        defaults=request.defaults | {"local": not is_shared, "repair": repair},
        stream=Stream(schedule, most_bytes=IN_FLIGHT_BYTES),
    )


def _next_name(names: job_lookup.JobNames) -> str:
    """Return a name whose number is higher than that of any earlier sample job."""
    highest_number = 0
    for name in names.deleted.union(names.jobs):
        if match := NAME.fullmatch(name):
            highest_number = max(highest_number, int(match[1]))
    return f"sample-{highest_number + 1}"


def describe(spec: JobSpec) -> list[str]:
    """Describe the new sample job and suggest what to run next."""
    lines = [
        f"job {spec.name}: started, will run for {DURATION_SECONDS} s",
        f"Counting sample text (the Python language reference) at {FILES_PER_SECOND} files per "
        "second.",
    ]
    if spec.manual_repair:
        lines.append(
            "Automatic repair is off for this job. Run `fab read-repair` if replicas diverge."
        )
    lines += [
        "To count your own files, add --input '/path/*.txt' or set [job] input.",
        "Next, try `fab slow-worker --cpu 50`, or run `fab start-job` to follow the job.",
    ]
    return lines
