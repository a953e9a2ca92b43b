"""The options and safety checks of scripts/vms. No virtual machines are started here."""

from __future__ import annotations

import os
import re
import shlex
import subprocess
from pathlib import Path

import pytest

from tests.runner.machine import needs_root

CHECKOUT = Path(__file__).resolve().parent.parent.parent
VMS = CHECKOUT / "scripts" / "vms"


def vms(*arguments: str, folder: str) -> subprocess.CompletedProcess[str]:
    """Run scripts/vms with a temporary folder instead of the default one."""
    return subprocess.run(
        [VMS, *arguments],
        capture_output=True,
        text=True,
        env=os.environ | {"FAULTLINE_VMS": folder},
        timeout=60,
        check=False,
    )


@pytest.mark.parametrize("arguments", [("--help",), ("-h",), ("help",), ("up", "--help")])
def test_the_help_text_lists_every_command_and_the_required_packages(
    arguments: tuple[str, ...], tmp_path: Path
) -> None:
    done = vms(*arguments, folder=str(tmp_path / "machines"))
    assert done.returncode == 0
    for word in ("up ", "status ", "ssh NAME", "down ", "qemu-system-x86", "debootstrap"):
        assert word in done.stdout
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ((), "Usage: scripts/vms COMMAND"),
        (("fly",), "'fly'.*up, status, ssh or down"),
        (("up", "--memory"), "--memory.*a value"),
        (("up", "--memory", "much"), "--memory.*384 and 65536.*'much'"),
        (("up", "--memory", "64"), "--memory.*384 and 65536.*'64'"),
        (("up", "--cpus", "0"), "--cpus.*1 and 64.*'0'"),
        (("up", "--cpus", "-1"), "--cpus.*1 and 64.*'-1'"),
        (("up", "--accel", "xen"), "--accel.*auto, kvm or tcg.*'xen'"),
        (("up", "--image"), "Unknown option --image.*up"),
        (("down", "--memory", "768"), "Unknown option --memory.*down"),
        (("status", "v1"), "Unknown option v1.*status"),
        (("ssh",), "machine name.*v1 v2 v3"),
        (("ssh", "v9"), "'v9'.*v1 v2 v3"),
    ],
)
def test_usage_errors_are_reported_before_anything_is_created(
    arguments: tuple[str, ...], message: str, tmp_path: Path
) -> None:
    done = vms(*arguments, folder=str(tmp_path / "machines"))
    assert done.returncode == 2
    assert re.search(message, done.stderr), done.stderr
    assert done.stdout == ""
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("folder", ["machines", "/", "/var/lib/two words", '/tmp/"', "/tmp/x/"])
def test_a_folder_path_is_refused_if_an_inventory_cannot_use_it(folder: str) -> None:
    done = vms("status", folder=folder)
    assert done.returncode == 2
    for fact in ("FAULTLINE_VMS", "absolute path", f"'{folder}'"):
        assert fact in done.stderr


@pytest.mark.cluster
@needs_root
def test_subcommands_handle_missing_machines(tmp_path: Path) -> None:
    folder = str(tmp_path / "machines")
    status = vms("status", folder=folder)
    assert status.returncode == 1
    assert re.findall(r"^(v\d)  198\.18\.1\.(\d)  not running$", status.stdout, re.M) == [
        ("v1", "1"),
        ("v2", "2"),
        ("v3", "3"),
    ]
    login = vms("ssh", "v2", "true", folder=folder)
    assert login.returncode == 2
    assert "v2 is not running" in login.stderr
    assert "scripts/vms up" in login.stderr
    assert vms("down", folder=folder).returncode == 0
    assert not list(tmp_path.iterdir())


@pytest.mark.cluster
@needs_root
@pytest.mark.parametrize("name", ["v2/notes.txt", "image/photo.png", "known_hosts"])
def test_teardown_never_deletes_files_that_the_script_did_not_create(
    name: str, tmp_path: Path
) -> None:
    (file := tmp_path / name).parent.mkdir(exist_ok=True)
    file.write_text("precious")
    done = vms("down", "--image", folder=str(tmp_path))
    assert file.exists()
    assert done.returncode == 2
    assert re.search(f"{tmp_path}/{name.partition('/')[0]} .*FAULTLINE_VMS", done.stderr)


@pytest.mark.cluster
@needs_root
def test_teardown_removes_a_folder_that_the_script_created(tmp_path: Path) -> None:
    folder = tmp_path / "machines"
    for name in (".faultline-vms", "image/root.ext4", "v1/disk.qcow2", "known_hosts"):
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).touch()
    assert vms("down", folder=str(folder)).returncode == 0
    assert not (folder / "v1").exists()
    assert vms("down", "--image", folder=str(folder)).returncode == 0
    assert not folder.exists()


def test_an_edited_inventory_is_never_lost(tmp_path: Path) -> None:
    def run(step: str, machines: str = "/machines") -> None:
        parts = shlex.quote(f"{VMS}.d")
        script = f"set -eu; names=(v1); . {parts}/network.sh; . {parts}/inventory.sh; {step}"
        settings = {"project": str(tmp_path), "vms": machines, "default_vms": "/machines"}
        subprocess.run(["bash", "-c", script], env=os.environ | settings, check=True)

    inventory = tmp_path / "inventory-vms.toml"
    run("write_inventory")
    edited = inventory.read_text() + "[redis]\ntls = true\n"
    inventory.write_text(edited)
    # The edited inventory is kept when the machines are restarted and then removed.
    run("write_inventory; remove_inventory")
    assert inventory.read_text() == edited
    # Machines in another folder need a new inventory, so the edited one is kept as a backup.
    run("write_inventory; remove_inventory", "/others")
    assert [file.read_text() for file in tmp_path.iterdir()] == [edited]
