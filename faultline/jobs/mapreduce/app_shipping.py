"""Send an app's files and packages to the hosts, and check that the hosts can run it."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

from faultline.jobs.job_lookup import JobError
from faultline.jobs.mapreduce.cluster_request import MapReduceRequest
from faultline.wc_client.job_hosts import HostError, JobHosts
from provision.connect.contract import CommandFailed, ConnectionFailed
from provision.connect.factory import capabilities
from provision.connect.hosts import results_or_raise
from provision.inventory.schema import Host
from provision.reporting.formats import format_list
from provision.reporting.result import Listener
from wc.jobs.shipment import Shipment
from wc.jobs.spec import JobSpec
from wc.jobs.tasks import VERSION, Tasks
from wc.requests.map_reduce_requests import (
    AppReply,
    CheckApp,
    InstallApp,
    PlatformReply,
    ReadPlatform,
    SaveApp,
)

#: The Python version and architecture of each reachable host, by host name.
Platforms = Mapping[str, PlatformReply]


def platforms(cluster: JobHosts) -> tuple[Platforms, int]:
    """Return the hosts' platforms, and the newest version of jobs that they can all run.

    Hosts that are down are skipped. Raises HostError if no host responds, or if one is too old.
    """
    answers = cluster.call_each(cluster.inventory.hosts, ReadPlatform(tasks=True))
    for answer in answers.values():
        if isinstance(answer, HostError) and answer.is_outdated:
            raise answer
    hosts = {name: answer for name, answer in answers.items() if not isinstance(answer, HostError)}
    if not hosts:
        results_or_raise(answers)
    return hosts, min(VERSION, *[answer["tasks"] for answer in hosts.values()])


def ship(
    cluster: JobHosts, request: MapReduceRequest, hosts: Platforms, listener: Listener
) -> None:
    """Install the app in the job's shared directory, using one host for each platform.

    Raises JobError if a package cannot be downloaded, or ConnectorError if a host fails.
    """
    # These imports are slow, and few apps need them.
    from provision.build import pip_bundles  # noqa: PLC0415
    from provision.build.wheels import Platform, WheelError  # noqa: PLC0415

    shipment, wanted = Shipment(request.tasks.uploads), format_list(request.pip)
    installers: dict[Path, Host] = {}
    # Start with the oldest Python, because its packages also suit later patch releases.
    for name in sorted(hosts, key=lambda name: hosts[name]["python"]):
        installers.setdefault(
            shipment.bundle(hosts[name]["python"], hosts[name]["machine"]),
            cluster.inventory.host(name),
        )
    if request.archive:
        _upload(cluster, next(iter(installers.values())), request.archive, shipment.archive)
    for path, host in installers.items():
        if request.pip:
            listener.say(f"installing {wanted} for the hosts")
            platform = Platform(tuple(hosts[host.name]["python"]), hosts[host.name]["machine"])
            try:
                bundle = pip_bundles.bundle(request.pip, platform)
            except WheelError as error:
                raise JobError(f"Cannot install {wanted} on {host.name}. {error}") from None
            _upload(cluster, host, bundle.content, path)
        cluster.call(host, InstallApp(tasks=request.tasks))


def _upload(cluster: JobHosts, host: Host, content: bytes, path: Path) -> None:
    user = cluster.inventory.worker_user
    try:
        cluster.connector(host).put(content, str(path), user=user, timeout=None)
    except CommandFailed as error:
        raise HostError(
            host.name,
            f"Cannot upload the app to {path.parent} ({error.result.stderr.strip()}). Use --folder "
            "to choose a shared directory with enough free space.",
        ) from None


def check(cluster: JobHosts, tasks: Tasks, hosts: Platforms) -> AppReply:
    """Load the app on the hosts, and return its settings.

    Raises HostError if a reachable host cannot run the app.
    """
    chosen = [*map(cluster.inventory.host, hosts)]
    if capabilities(cluster.inventory).is_local:  # the hosts have the same user, files and Python
        return cluster.call_first(chosen, CheckApp(tasks=tasks))
    answers = cluster.call_each(chosen, CheckApp(tasks=tasks)).values()
    loaded = [answer for answer in answers if not isinstance(answer, HostError)]
    for error in (answer for answer in answers if isinstance(answer, HostError)):
        if not loaded or not isinstance(error.__cause__, ConnectionFailed):
            raise error
    return loaded[0]


def save(cluster: JobHosts, spec: JobSpec, tasks: Tasks, listener: Listener) -> None:
    """Keep the uploads with a finished job, so that `fab verify` can run the same app later."""
    answers = cluster.call_each(cluster.origins(spec), SaveApp(tasks=tasks, job=spec.name)).values()
    if all(isinstance(answer, HostError) for answer in answers):
        listener.warn(
            "No host could keep a copy of the app's files, so `fab verify` cannot check this job. "
            f"{next(iter(answers))}"
        )
