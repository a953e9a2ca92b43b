"""One run of `fab provision` repairs a host, whatever has happened to its files."""

import pwd
import re
import shutil
import subprocess
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from faultline_migrations import FORMAT
from tests.provision.support import MINIMAL
from tests.soak.drift import PROGRAM, STRANGER, Vandal, delete
from tests.support.netns import netns_cluster

pytestmark = pytest.mark.cluster


@pytest.fixture(scope="module")
def vandal(tmp_path_factory):
    tables = {"programs": [PROGRAM], **MINIMAL}
    with (
        TemporaryDirectory(prefix="faultline-", dir="/var/tmp") as inputs,
        netns_cluster(tmp_path_factory.mktemp("drift"), 2, **tables) as cluster,
    ):
        Path(inputs).chmod(0o755)
        yield Vandal(cluster, Path(inputs), seed=1)


def problems(cluster):
    findings = cluster.call("doctor", code=(0, 1))["findings"]
    return {finding["subject"] for finding in findings if finding["level"] == "problem"}


def test_random_damage_is_reported_and_repaired(vandal):
    """This is a short sample of what `scripts/soak --drift` does."""
    for _ in range(2):
        vandal.play_round()


def test_damaged_packages_and_a_recursive_chown_are_reported_and_repaired(vandal):
    cluster = vandal.cluster
    (package,) = cluster.folder("h1").glob("env/lib/python3*/site-packages/redis")
    shutil.rmtree(package)
    package.with_name("provision").joinpath("agent/faults/engine.py").write_text("")
    subprocess.run(["chown", "-hR", str(STRANGER), cluster.folder("h2")], check=False)
    assert problems(cluster) == {"h1 environment", "h2 environment", "h2 files"}
    vandal.assert_repaired()
    assert not problems(cluster)


def test_a_file_that_root_has_put_in_a_programs_directory_is_left_alone(vandal):
    (vandal.cluster.folder("h1") / "programs/idle/settings").touch()
    assert vandal.cluster.call("provision", "--check")["hosts"]["h1"]["changed"] == 0


def test_directories_can_be_deleted_while_their_programs_are_running(vandal):
    for host, name in (("h1", "redis"), ("h2", "run")):
        delete(vandal.cluster.folder(host) / name)
    vandal.assert_repaired()


def test_a_host_is_not_migrated_while_its_redis_cannot_be_asked_to_save(vandal):
    folder = vandal.cluster.folder("h1")
    delete(folder / "format")
    delete(folder / "etc/secrets")
    output = vandal.cluster.fab("provision", code=(1, 2)).stdout
    assert "Redis cannot save its data" in output

    remedy = re.search(r"on the host: (.+ stop redis)", output)[1]
    subprocess.run(remedy.split(), check=True)
    vandal.assert_repaired()


def test_hosts_with_a_newer_format_are_left_untouched(vandal):
    cluster = vandal.cluster

    def set_format(number):
        for host in ("h1", "h2"):
            (cluster.folder(host) / "format").write_text(f"{number}\n")

    set_format(FORMAT + 1)
    for command in (["provision"], ["destroy", "--yes"]):
        done = cluster.fab(*command, code=(1, 2))
        assert "newer version" in done.stdout + done.stderr

    set_format(FORMAT)
    assert not any(host["changed"] for host in cluster.call("provision")["hosts"].values())


def test_results_stay_usable_after_the_workers_user_has_changed(vandal):
    """This test destroys the shared cluster, so it must run last."""
    cluster = vandal.cluster
    old_user = cluster.inventory.worker_user
    cluster.edit(lambda document: document["workers"].update(user="nobody"))
    assert "[workers] user" in cluster.error("jobs")
    vandal.assert_repaired()
    vandal.count("afterward")

    cluster.fab("destroy", "--yes")
    assert old_user not in [entry.pw_name for entry in pwd.getpwall()]
