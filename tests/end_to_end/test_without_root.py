"""An ordinary user of this machine, with a fresh clone, types what the README says."""

from __future__ import annotations

import os
import pwd
import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from tempfile import mkdtemp

import pytest

from provision.build.cache import cache
from tests.docs.test_guide import typed
from tests.machine import require_root
from tests.netns import CHECKOUT, poll, unique_name

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(900)]
#: Runs a command for the user, who can read the project's environment at its own path: the folders
#: above it may be private.
SHOW_ENVIRONMENT = f"""
set -e
mount --bind {CHECKOUT} /mnt
mount -t tmpfs -o mode=1777 tmpfs /{CHECKOUT.parts[1]}
mkdir -p {CHECKOUT}
mount --move /mnt {CHECKOUT}
packages=$(env | grep -oE '^(PIP|SSL|REQUESTS)_[A-Z_]+' | paste -sd,) # where they come from
exec "${{@:2}}" su -w "$packages" - "$0" -c "$1"
"""
#: The words before a command whose / is not the machine's: the kernel then refuses namespaces.
ELSEWHERE = ("bash", "-c", 'mount --rbind / /mnt && exec chroot /mnt "$@"', "bash")
CLONE = "répertoire"
#: A program that prints who and where it is, and listens on a port below 1024.
WHO = """
[cluster]
name = "who"
counting = false

[[programs]]
name = "who"
command = '''sh -c 'echo $(id -u; id -g; id -un; hostname; getent -s files hosts h1)
    exec python3 -m http.server 80' '''
init = "sh -c 'test $(id -u) != 0'"
ready = "run:sh -c 'test $(id -u) != 0 && bash -c \\": </dev/tcp/$(hostname)/80\\"'"
"""


class Student:
    def __init__(self, name: str, home: Path) -> None:
        self.name, self.home = name, home

    def types(
        self, script: str, seconds: float = 300, code: int = 0, place: tuple[str, ...] = ()
    ) -> str:
        """What the script prints in the clone. The test fails unless it exits with `code`."""
        words = ["unshare", "--mount", "bash", "-c", SHOW_ENVIRONMENT, self.name]
        done = subprocess.run(
            [*words, f"set -e; unset LANG; cd ~/{CLONE}; {script}", *place],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=600,
            check=False,
        )
        assert done.returncode == code, f"{script}\n{done.stdout}"
        return done.stdout


@pytest.fixture(scope="module")
def student() -> Iterator[Student]:
    """A user with a clone of the project, whose Python environment is installed already."""
    require_root()
    name = f"fl-{unique_name()}"
    folder = Path(mkdtemp(dir="/var/tmp"))
    folder.chmod(0o755)
    home = folder / "home"
    subprocess.run(["useradd", "-m", "-d", home, "-s", "/bin/bash", name], check=True)
    try:
        allowed = subprocess.run(
            ["su", name, "-c", "unshare --user --map-root-user --net true"],
            capture_output=True,
            text=True,
            check=False,
        )
        if allowed.returncode:
            pytest.skip(f"needs user namespaces: {allowed.stderr.strip()}")
        subprocess.run(["git", "clone", "-q", CHECKOUT, home / CLONE], check=True)
        (home / CLONE / ".venv").symlink_to(CHECKOUT / ".venv")
        for wheels in cache().glob("wheels/" + "[0-9a-f]" * 16):  # not those being downloaded
            shutil.copytree(wheels, home / ".cache/faultline/wheels" / wheels.name)
        subprocess.run(["chown", "-Rh", f"{name}:", home], check=True)
        yield Student(name, home)
    finally:
        # pkill finds none once all have ended
        poll(lambda: subprocess.run(["pkill", "-KILL", "-u", name], check=False).returncode == 1)
        subprocess.run(["userdel", name], check=True)
        shutil.rmtree(folder)


def test_an_ordinary_user_types_what_the_readme_says(student: Student) -> None:
    printed = student.types("scripts/quickstart")
    assert "valid: " in printed
    assert "matches an independent recount" in printed
    # Given hosts of the user's own. Expect root not to see them
    assert not Path("/var/lib/faultline/lab").exists()
    assert not Path("/run/netns/fl-lab-h1").exists()
    readme = (CHECKOUT / "README.md").read_text()
    *six, last = typed("README.md", readme.split("## Six commands")[1].split("\n## ")[0])
    # On a busy machine replicas may drift apart again at once, and need another repair.
    script = "\n".join([". .venv/bin/activate", *(block.script for block in six)])
    assert "before    h1" in student.types(f"{script} || [ $? = 1 ]")
    again = "until fab verify; do fab read-repair || :; done"
    printed = student.types(f". .venv/bin/activate; {last.script.replace('fab verify', again)}")
    assert "valid: sample-1" in printed
    assert "runs/sample-1-" in printed
    printed = student.types(
        ". .venv/bin/activate; fab kill-worker --host h3; fab kill-redis --host h1; fab wait-ready;"
        " fab exec --host h1 'ip address'"
    )
    assert "198.18.0.1/24" in printed
    assert "round-trip" in student.types(".venv/bin/fab partition --delay 50ms --for 10m")
    # If they are destroyed. Expect neither a process nor a file of theirs
    student.types(".venv/bin/fab destroy --yes")
    poll(lambda: subprocess.run(["pgrep", "-u", student.name], check=False).returncode == 1)
    left = {path.name for path in (student.home / ".local/share/faultline").glob("*/*/*")}
    assert left == {"faultline-corpora"}
    assert os.listdir(student.home / CLONE / "runs")  # these are the user's


def test_a_program_sees_the_user_and_its_host(student: Student) -> None:
    (student.home / CLONE / "who.toml").write_text(WHO)
    fab = "export FAULTLINE_INVENTORY=who.toml PATH=$PWD/.venv/bin:$PATH; fab"
    user = pwd.getpwnam(student.name)
    try:
        student.types(f"{fab} provision")
        printed = student.types(f"{fab} logs --host h2 --process who")
        assert f"{user.pw_uid} {user.pw_gid} {student.name} h2 198.18.0.1 h1" in printed
        assert student.types(f"{fab} exec --host h3 hostname") == "h3\n"
    finally:
        student.types(f"{fab} destroy --yes")


def test_what_needs_root_is_refused_before_it_starts(student: Student) -> None:
    inventory = "sed 's/^per_host/user = \"nobody\"\\n&/' inventory.toml >own.toml"
    printed = student.types(f"{inventory}; .venv/bin/fab provision --inventory own.toml", code=2)
    assert '[workers] user = "nobody" requires root' in printed
    printed = student.types(".venv/bin/fab grade labs/reference", code=2)
    assert "requires root" in printed
    assert "\nsudo " in printed
    inventory = 'sed \'/^connection/s/"auto"/"netns"/\' inventory.toml >own.toml'
    status = f"{inventory}; .venv/bin/fab status --inventory own.toml"
    printed = student.types(status, code=2, place=ELSEWHERE)
    assert "Operation not permitted" in printed
    assert "SSH" in printed
    assert "\nsudo " in printed


def test_a_user_who_can_make_no_namespaces_gets_plain_processes(student: Student) -> None:
    slow = ".venv/bin/fab slow-worker --cpu 50; .venv/bin/fab restore-worker"
    printed = student.types(f"scripts/quickstart; {slow}", place=ELSEWHERE)
    assert "plain processes on 127." in printed
    assert "matches an independent recount" in printed
    # Expect the cluster to keep its kind where namespaces are allowed
    printed = student.types(".venv/bin/fab partition")
    assert "no firewall" in printed
    student.types(".venv/bin/fab destroy --yes")
    poll(lambda: subprocess.run(["pgrep", "-u", student.name], check=False).returncode == 1)
    assert not list(student.home.glob(".local/share/faultline/*/hosts"))


@pytest.mark.needs("postgresql")
def test_clients_with_a_library_in_c_need_no_root(student: Student) -> None:
    """Expect plain pytest to reach PostgreSQL, which refuses root, and to find its stale reads."""
    pytest_here = "cd examples/postgres; PYTHONPATH=$OLDPWD $OLDPWD/.venv/bin/python -m pytest"
    printed = student.types(pytest_here, code=1)
    assert re.search(r"\ninvalid: .* not linearizable", printed), printed
