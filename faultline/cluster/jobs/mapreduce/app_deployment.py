"""Install a map-reduce app's files and packages on the hosts, and check that they can run it."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path

from faultline.cluster.jobs.job_lookup import JobError
from faultline.cluster.jobs.mapreduce.cluster_request import MapReduceRequest
from faultline.cluster.wc_client.job_hosts import HostError, JobHosts
from faultline_common.reporting.formats import format_list
from faultline_common.reporting.result import Listener
from provision.connect.contract import CommandFailed, ConnectionFailed
from provision.connect.factory import capabilities
from provision.connect.hosts import split_results
from provision.inventory.schema import Host
from wc.jobs.shipment import Shipment
from wc.jobs.spec import JobSpec
from wc.jobs.tasks import Tasks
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


def read_platforms(cluster: JobHosts) -> Platforms:
    """Return the platforms of the hosts that are up. Raises HostError if there are none."""
    results = cluster.call_each(cluster.inventory.hosts, ReadPlatform())
    platforms, errors = split_results(results)
    if not platforms:
        first_error = next(iter(errors.values()))
        raise first_error
    return platforms


def install(
    cluster: JobHosts, request: MapReduceRequest, platforms: Platforms, listener: Listener
) -> None:
    """Install the app in the job's shared directory, using one host for each platform.

    Raises JobError if a package cannot be downloaded, or ConnectorError if a host fails.
    """
    shipment = Shipment(request.tasks.uploads)
    host_by_bundle = _choose_installers(cluster, shipment, platforms)

    if request.archive:
        first_host = next(iter(host_by_bundle.values()))
        _upload(cluster, first_host, request.archive, shipment.archive)

    for bundle_path, host in host_by_bundle.items():
        if request.pip:
            listener.say(f"installing {format_list(request.pip)} for the hosts")
            bundle = _download_packages(request.pip, host, platforms[host.name])
            _upload(cluster, host, bundle, bundle_path)
        cluster.call(host, InstallApp(tasks=request.tasks))


def _choose_installers(
    cluster: JobHosts, shipment: Shipment, platforms: Platforms
) -> dict[Path, Host]:
    """Return the host that will install each bundle of packages, keyed by the bundle's path.

    If several hosts share a bundle, the one with the oldest Python is chosen, because its packages
    also suit later patch releases.
    """
    oldest_first = sorted(platforms, key=lambda name: platforms[name].python)
    host_by_bundle: dict[Path, Host] = {}
    for name in oldest_first:
        platform = platforms[name]
        bundle_path = shipment.bundle(platform.python, platform.machine)
        if bundle_path not in host_by_bundle:
            host_by_bundle[bundle_path] = cluster.inventory.host(name)
    return host_by_bundle


def _download_packages(requirements: Sequence[str], host: Host, platform: PlatformReply) -> bytes:
    """Return a bundle of packages for a host. Raises JobError if one cannot be downloaded."""
    # These imports are slow, and few apps need them.
    from provision.software import pip_bundles  # noqa: PLC0415
    from provision.software.wheels import Platform, WheelError  # noqa: PLC0415

    wheel_platform = Platform(platform.python, platform.machine)
    try:
        return pip_bundles.bundle(requirements, wheel_platform).content
    except WheelError as error:
        packages = format_list(requirements)
        raise JobError(f"Cannot install {packages} on {host.name}. {error}") from None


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


def load(cluster: JobHosts, tasks: Tasks, platforms: Platforms) -> AppReply:
    """Load the app on the hosts, and return its settings.

    Raises HostError if no host responds, or if a reachable host cannot run the app.
    """
    hosts = [cluster.inventory.host(name) for name in platforms]
    request = CheckApp(tasks=tasks)
    if capabilities(cluster.inventory).is_local:  # The hosts have the same user, files and Python.
        return cluster.call_first(hosts, request)

    replies, errors = split_results(cluster.call_each(hosts, request))
    if not replies:
        first_error = next(iter(errors.values()))
        raise first_error

    # The job can run without a host that is down, but not with one that fails to load the app.
    for error in errors.values():
        if not isinstance(error.__cause__, ConnectionFailed):
            raise error
    return next(iter(replies.values()))


def save(cluster: JobHosts, spec: JobSpec, tasks: Tasks, listener: Listener) -> None:
    """Keep the uploads with a finished job, so that `fab verify` can run the same app later."""
    results = cluster.call_each(cluster.origins(spec), SaveApp(tasks=tasks, job=spec.name))
    replies, errors = split_results(results)
    if not replies:
        first_error = next(iter(errors.values()))
        listener.warn(
            "No host could keep a copy of the app's files, so `fab verify` cannot check this job. "
            f"{first_error}"
        )
