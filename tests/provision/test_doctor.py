"""`fab doctor` reports problems and leftovers, suggests fixes, and cleans up after itself."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from provision.doctor import Finding, compare_clocks, examine, summary
from provision.host import namespaces
from provision.software.cache import version
from tests.runner.machine import require_root
from tests.support.netns import TestCluster, poll, ssh_cluster, unique_name, write_inventory

pytestmark = [pytest.mark.cluster, pytest.mark.xdist_group("ssh")]


def one_host(folder: Path) -> TestCluster:
    """Write the inventory of an unprovisioned cluster with one host."""
    cluster = {"name": unique_name(), "connection": "netns", "hosts": 1}
    return write_inventory(folder / f"{cluster['name']}.toml", {"cluster": cluster})


def test_doctor_reports_the_namespaces_of_other_clusters(tmp_path: Path) -> None:
    """A namespace is reported as a leftover only if no process is running in it."""
    require_root()
    mine, other = one_host(tmp_path), one_host(tmp_path)
    namespace = f"fl-{other.name}-h1"
    try:
        namespaces.create(other.inventory, other.inventory.hosts)
        findings = mine.json("doctor")["findings"]
        assert {"level", "subject", "text", "fix"} == set(findings[0])
        works = {f["subject"] for f in findings if f["level"] == "ok"}
        assert {"root", "veth", "bridge", "iptables in a namespace", "redis-server", "ip"} <= works
        (leftover,) = [f for f in findings if namespace in f["text"]]
        assert f"ip netns del {namespace}" in leftover["fix"]
        assert all(f["fix"] for f in findings if f["level"] != "ok")

        with subprocess.Popen(["ip", "netns", "exec", namespace, "cat"], stdin=subprocess.PIPE):
            poll(lambda: namespaces.pids([namespace]))
            findings = mine.json("doctor")["findings"]
        assert not any(other.name in f["fix"] for f in findings)
        assert any(other.name in f["text"] for f in findings if f["subject"] == "other clusters")
    finally:
        namespaces.remove(other.inventory)
    # `fab doctor` removes its temporary namespaces. Poll, in case another test is running the
    # same command.
    poll(lambda: not any("fl-doctor-" in name for name in namespaces.existing()))


def test_doctor_shows_the_version_of_the_controller_and_of_each_host(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = {"name": unique_name(), "connection": "loopback", "hosts": 3}
    inventory = write_inventory(tmp_path / "inventory.toml", {"cluster": cluster}).inventory
    monkeypatch.setattr(type(inventory), "folder", lambda _, host: str(tmp_path / host.name))
    for host, installed in zip(inventory.hosts, (version(), "0.1.0"), strict=False):
        site = Path(inventory.folder(host), "env/lib/python3.11/site-packages")
        (site / f"faultline-{installed}.dist-info").mkdir(parents=True)

    findings = [finding for finding in examine(inventory) if "version" in finding.subject]
    first, warning, fix, *_ = summary(findings)
    assert first == f"version  controller {version()}, h1 {version()}, h2 0.1.0, h3 not provisioned"
    assert [finding.level for finding in findings] == ["ok", "ok", "warning", "ok"]
    assert "h2" in warning
    assert "fab provision" in fix


def test_fab_doctor_prints_problems_before_warnings() -> None:
    leftover = Finding("warning", "leftover", "cluster old", "remove it")
    found = [Finding("ok", "ip", "works"), *[leftover] * 50, Finding("problem", "root", "no", "su")]
    printed = list(summary(found))
    assert printed[:2] == ["problem  root: no", "           -> su"]
    assert printed[-2:] == ["         and 47 more (see `fab doctor --json`)", "ok       ip"]
    assert len(printed) < 12


@pytest.mark.parametrize(
    ("seconds_ahead", "expected"),
    [
        ({"h1": 0.0, "h2": 0.3, "h3": -0.2}, "clocks: in agreement"),
        ({"h1": 0.0, "h2": -3600.0, "h3": 0.0}, "h2 clock: 3,600.0 s behind"),
        ({"h1": 90.0}, "h1 clock: 90.0 s ahead"),
        ({"h1": 90.0, "h2": 90.0, "h3": 90.0}, "controller clock: 90.0 s behind"),
    ],
)
def test_doctor_names_the_clock_that_is_far_from_the_others(seconds_ahead, expected) -> None:
    (finding,) = compare_clocks(seconds_ahead)
    assert f"{finding.subject}: {finding.text}".startswith(expected)


def test_doctor_finds_system_tools_for_a_user_who_is_not_root(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An ordinary user's PATH does not include /usr/sbin."""
    inventory = one_host(tmp_path).inventory
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    monkeypatch.setenv("PATH", "/usr/bin:/bin")
    levels = {finding.subject: finding.level for finding in examine(inventory)}
    assert levels["root"] == "problem"
    assert levels["ip"] == levels["iptables"] == levels["redis-server"] == "ok"


def test_doctor_and_provision_name_a_data_directory_or_an_address_that_cannot_work(tmp_path):
    """The host's data directory is mounted noexec, and its address belongs to a NAT gateway."""
    require_root()
    with TemporaryDirectory(dir="/var/tmp") as data:
        subprocess.run(["mount", "-t", "tmpfs", "-o", "noexec,mode=755", "tmpfs", data], check=True)
        try:
            with ssh_cluster(tmp_path, hosts=1) as cluster:
                settings = {"data": data, "address": "198.18.0.9", "ssh_address": "198.18.0.1"}
                cluster.edit(lambda document: document["hosts"][0].update(settings))
                findings = cluster.call("doctor", code=1)["findings"]
                error = cluster.call("provision", code=1)["hosts"]["h1"]["error"]
        finally:
            subprocess.run(["umount", data], check=True)
    problems = " ".join(finding["text"] for finding in findings if finding["level"] == "problem")
    for text in (problems, error):
        assert "noexec" in text
        assert "has the address 198.18.0.9" in text


def test_doctor_examines_each_ssh_host(over_ssh: TestCluster) -> None:
    """h1 has two folders: an unrelated one, and one left by another cluster. h2 is unreachable."""
    leftover = over_ssh.folder("h1").parents[1] / f"{over_ssh.name}-other/h9"
    unrelated = leftover.with_name("unrelated")
    original = over_ssh.path.read_text()
    try:
        for folder in (leftover, unrelated):
            folder.mkdir(parents=True)
        (leftover / ".faultline").touch()
        over_ssh.edit(lambda document: document["hosts"][1].update(port=1))
        findings = over_ssh.json("doctor", code=1)["findings"]
    finally:
        over_ssh.path.write_text(original)
        shutil.rmtree(leftover.parent)

    checks = ("ssh", "python", "redis-server", "disk", "iptables", "cgroups", "htb")
    subjects = {f["subject"] for f in findings}
    assert {f"h1 {check}" for check in (*checks, "netem or NFQUEUE")} <= subjects
    assert "clocks" in subjects
    assert any(f["subject"] == "h1 leftover" and str(leftover) in f["text"] for f in findings)
    assert str(unrelated) not in str(findings)

    texts = {f["subject"]: f["text"] for f in findings}
    assert (texts["h1 version"], texts["h2 version"]) == ("not provisioned", "unknown")
    (problem,) = [f for f in findings if f["subject"] == "h2 ssh"]
    assert "port 1" in problem["text"]
    (faults,) = [f for f in findings if f["subject"] == "faults"]
    assert (faults["level"], faults["text"].split(":")[0]) == ("warning", "cannot check h2")
