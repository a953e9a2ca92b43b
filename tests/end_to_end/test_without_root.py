"""An unprivileged user with a fresh clone can follow the quickstart tutorial."""

import os
import pwd
import re
import shlex
import shutil
import stat
import subprocess
import sys
import sysconfig
from dataclasses import dataclass
from pathlib import Path
from tempfile import mkdtemp

import pytest

from faultline.course.grader.course_environment import prepare, with_greenlet
from faultline_common.reporting.result import Listener
from provision.connect.placement import MARK
from provision.host.operations import MACHINE_LOCK
from provision.software.cache import cache
from tests.docs.blocks import shell_blocks
from tests.runner.large import large
from tests.runner.machine import require_root
from tests.support.environments import CREATE_FOLDER
from tests.support.iptables import link_backend
from tests.support.netns import CHECKOUT, TestCluster, poll, unique_name

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(900)]

#: A wrapper that runs the script $1 as the user $0.
RUN_AS_USER = """
index_settings=$(env | grep -oE '^(PIP|SSL|REQUESTS)_[A-Z_]+' | paste -sd,)
exec "${@:2}" su -w "$index_settings" - "$0" -c "$1"
"""
#: A prefix that runs a command in a chroot, where the kernel refuses to create user namespaces.
IN_CHROOT = ("bash", "-c", 'mount --rbind / /mnt && exec chroot /mnt "$@"', "bash")
#: The clone's directory name. It checks that non-ASCII paths work for a user who has no locale.
CLONE = "répertoire"
SMALL_CLUSTER = """
[cluster]
name = "small"
hosts = 2

[workers]
per_host = 1

[repair]
interval_seconds = 0
"""
#: An inventory whose program prints its user and host name, and listens on a privileged port.
WHO = """
[cluster]
name = "who"
counting = false
hosts = 2

[[programs]]
name = "who"
command = '''sh -c 'echo $(id -u; id -g; id -un; hostname; getent -s files hosts h1)
    exec python3 -m http.server 80' '''
init = "sh -c 'test $(id -u) != 0'"
ready = "run:sh -c 'test $(id -u) != 0 && bash -c \\": </dev/tcp/$(hostname)/80\\"'"
"""
#: A script that uses the helpers of test_main_job.py, which any user must be able to run.
USE_TEST_HELPERS = """
from pathlib import Path
from tests.support.environments import preinstall
from tests.support.netns import TestCluster

cluster = TestCluster(Path("who.toml"))
preinstall(cluster.inventory)
assert (cluster.folder("h2") / "log").is_dir()
"""
#: A script that uses a temporary copy of the cluster.
USE_COPY = """
from faultline.testing.cluster_copy import obstacle_to_copying, temporary_copy
from provision.clusters.named_inventory import open_inventory
import faultline

original = open_inventory("who.toml", reaches_hosts=False)
assert not obstacle_to_copying(original)
with temporary_copy(original, start=False) as copy:
    cluster = faultline.Cluster(copy.path)
    cluster.restart(empty=True)
    assert cluster.status()["cluster"] == copy.cluster.name != "who"
"""


def script_to_expose(folder):
    """Return a script that lets every user reach a folder, even if one of its parents is private.

    It covers the outermost private parent, so it hides nothing that other users could see before.
    """
    private = [parent for parent in folder.parents if not parent.stat().st_mode & stat.S_IXOTH]
    if not private:
        return ""
    quoted = shlex.quote(str(folder))
    return f"""
        cd {quoted}
        mount -t tmpfs -o mode=755 tmpfs {shlex.quote(str(private[-1]))}
        (umask 022 && mkdir -p {quoted})
        mount --no-canonicalize --bind /proc/self/cwd {quoted}
    """


@dataclass
class Student:
    name: str
    home: Path

    def run(self, script, code=0, prefix=()):
        """Run a script in the clone, check its exit code and return its output."""
        setup = f"set -e; unset LANG; export PYTHONPYCACHEPREFIX=~/.bytecode; cd ~/{CLONE}"
        wrapper = script_to_expose(CHECKOUT) + RUN_AS_USER  # the clone uses the checkout's .venv
        command = ["unshare", "--mount", "bash", "-ec", wrapper, self.name]
        done = subprocess.run(
            [*command, f"{setup}; {script}", *prefix],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=600,
            check=False,
        )
        assert done.returncode == code, f"{script}\n{done.stdout}"
        return done.stdout

    def has_processes(self):
        return subprocess.run(["pgrep", "-u", self.name], check=False).returncode != 1


def copy_caches(home):
    """Give the user our wheels, C extension and bytecode, which are slow to download or build."""

    def copy(source, target):
        target.parent.mkdir(parents=True, exist_ok=True)
        # Other tests may be writing to the cache, so ignore temporary files that disappear.
        subprocess.run(["cp", "-rT", source, target], check=False, capture_output=True)

    name = "[0-9a-f]" * 16  # skips unfinished downloads
    for path in (*cache().glob(f"wheels/{name}"), *cache().glob(f"kernel/{name}")):
        copy(path, home / ".cache/faultline" / path.relative_to(cache()))
    if sys.pycache_prefix:
        for library in (sysconfig.get_path("stdlib"), sys.prefix):
            copy(f"{sys.pycache_prefix}{library}", Path(f"{home}/.bytecode{library}"))
        # Python also imports through the clone's .venv link, so that path needs bytecode too.
        (clone := Path(f"{home}/.bytecode{home}/{CLONE}")).mkdir(parents=True)
        (clone / ".venv").symlink_to(f"{home}/.bytecode{sys.prefix}")


@pytest.fixture(scope="module")
def student():
    """A user with a clone of the project, whose Python environment is already installed."""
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
        copy_caches(home)
        subprocess.run(["chown", "-Rh", f"{name}:", home], check=True)
        yield Student(name, home)
    finally:
        # pkill exits with code 1 once the user has no processes left.
        poll(lambda: subprocess.run(["pkill", "-KILL", "-u", name], check=False).returncode == 1)
        subprocess.run(["userdel", name], check=True)
        shutil.rmtree(folder)


def test_exposing_a_private_checkout_does_not_hide_the_users_files(student):
    checkout = student.home.with_name("private") / "checkout"
    checkout.mkdir(parents=True)
    checkout.parent.chmod(0o700)
    (checkout / "file").write_text("visible")

    prefix = ("bash", "-ec", f'{script_to_expose(checkout)} exec "$@"', "bash")
    assert student.run(f"cat {checkout}/file", prefix=prefix) == "visible"


def test_the_quickstart_tutorial_works_without_root(student):
    printed = student.run("scripts/quickstart")
    assert "valid: " in printed
    assert "matches an independent recount" in printed
    # The hosts belong to the user, so nothing appears in the system-wide locations.
    assert not Path("/var/lib/faultline/lab").exists()
    assert not Path("/run/netns/fl-lab-h1").exists()

    page = "docs/tutorials/quickstart.md"
    install, *steps, check = shell_blocks(page, (CHECKOUT / page).read_text())
    assert install.script == "scripts/quickstart\n"
    # Exit code 1 is allowed, because the sample job is still running and a replica may miss a
    # commit during `read-repair`. The job then needs another repair, so the loop below retries.
    script = "\n".join(block.script for block in steps)
    assert "before    h1" in student.run(f"{script} || [ $? = 1 ]")
    verify = "until fab verify; do fab read-repair || :; done"
    printed = student.run(f". .venv/bin/activate; {check.script.replace('fab verify', verify)}")
    assert "valid: sample-1" in printed
    assert "runs/sample-1-" in printed

    # Try some faults and commands that the tutorial does not demonstrate.
    student.run(".venv/bin/fab kill-worker --host h3 kill-redis --host h1 wait-ready")
    assert "198.18.0.1/24" in student.run(".venv/bin/fab exec --host h1 'ip address'")
    assert "round-trip" in student.run(".venv/bin/fab partition --delay 50ms --for 10m")

    # Destroying the cluster leaves only the sample text and the recorded runs.
    student.run(".venv/bin/fab destroy --yes")
    poll(lambda: not student.has_processes())
    left = {path.name for path in (student.home / ".local/share/faultline").glob("*/*/*")}
    assert left == {"faultline-corpora"}
    assert os.listdir(student.home / CLONE / "runs")


def test_a_program_runs_as_the_user_and_sees_its_own_host_name(student):
    (student.home / CLONE / "who.toml").write_text(WHO)
    fab = "export FAULTLINE_INVENTORY=who.toml PATH=$PWD/.venv/bin:$PATH; fab"
    user = pwd.getpwnam(student.name)
    try:
        printed = student.run(f"{fab} provision logs --host h2 --process who")
        assert f"{user.pw_uid} {user.pw_gid} {student.name} h2 198.18.0.1 h1" in printed
        assert student.run(f"{fab} exec --host h2 hostname") == "h2\n"
        student.run(f".venv/bin/python -c '{USE_TEST_HELPERS}'")
    finally:
        student.run(f"{fab} destroy --yes")


def test_a_temporary_copy_works_without_root(student):
    (student.home / CLONE / "who.toml").write_text(WHO)
    student.run(f"""
        export FAULTLINE_INVENTORY=who.toml PATH=$PWD/.venv/bin:$PATH
        trap 'fab destroy --yes' EXIT
        fab provision
        python -c {shlex.quote(USE_COPY)}
        test "$(ls ~/.local/share/faultline/*/lib/faultline)" = who
        fab status
    """)
    poll(lambda: not student.has_processes())


def test_a_partition_works_after_root_has_used_iptables_legacy(student):
    programs = student.home / "legacy"
    programs.mkdir()
    link_backend("legacy", programs)
    prepare_machine = f"""
        mount -t tmpfs -o mode=755 tmpfs /run
        mount -t tmpfs -o mode=755 tmpfs /usr/local/sbin
        cp -P {programs}/* /usr/local/sbin
        unshare --net iptables-legacy -S  # creates a lock file that only root can open
        exec "$@"
    """
    (student.home / CLONE / "who.toml").write_text(WHO)
    script = """
        export FAULTLINE_INVENTORY=who.toml PATH=$PWD/.venv/bin:$PATH
        trap 'fab destroy --yes' EXIT
        fab provision partition --for 10m
        fab exec --host h1 'iptables-legacy -w -S'
    """
    printed = student.run(script, prefix=("bash", "-ec", prepare_machine, "bash"))
    assert "-j DROP" in printed


def test_fab_destroy_suggests_sudo_if_only_root_has_the_cluster(student):
    name = unique_name()
    (student.home / CLONE / "roots.toml").write_text(SMALL_CLUSTER.replace("small", name))
    as_root = TestCluster(student.home / CLONE / "roots.toml")
    folder = as_root.folder("h1").parent
    script = CREATE_FOLDER.format(base=folder.parent, cluster=folder, mark=MARK, kind="")
    subprocess.run([*MACHINE_LOCK.split(), "sh", "-ec", script], check=True, umask=0o022)
    try:
        printed = student.run(".venv/bin/fab destroy --yes --inventory roots.toml", code=2)
    finally:
        as_root.fab("destroy", "--yes")
    assert "created by root" in printed
    assert "`sudo " in printed


def test_a_separate_worker_user_requires_root(student):
    inventory = "sed 's/^per_host/user = \"nobody\"\\n&/' inventory.toml >own.toml"
    printed = student.run(f"{inventory}; .venv/bin/fab provision --inventory own.toml", code=2)
    assert '[workers] user = "nobody" requires root' in printed


def grade_command(student):
    """Give the user the course's packages, which are slow to install, and return how to grade."""
    packages = student.home / "packages"
    subprocess.run(["cp", "-aTu", Path(prepare().python).parents[1], packages], check=True)
    (site,) = packages.glob("lib/*/site-packages")
    subprocess.run(["cp", "-aT", with_greenlet(prepare(), Listener()).greenlet, site], check=True)
    return f".venv/bin/fab grade --python {packages}/bin/python --runs 1 --output ~/grades"


@pytest.mark.needs("bubblewrap")
@pytest.mark.parametrize(
    ("arguments", "code"),
    [
        ("labs/lab5/reference --faults partition", 0),
        pytest.param("labs/reference --faults crash", 0, marks=large),
        pytest.param("labs/lab5/reference --faults search --schedules 1", 0, marks=large),
        pytest.param("labs/lab5/starter --faults healthy", 1, marks=large),
    ],
)
def test_a_student_can_grade_their_own_work(student, arguments, code):
    printed = student.run(f"{grade_command(student)} {arguments}", code)
    expected = "NotImplementedError: Write AvailableRedis.write()" if code else "1 of 1 run correct"
    assert expected in printed
    assert printed.count("cannot run a submission as a separate user") == 1
    poll(lambda: not student.has_processes())


@pytest.mark.needs("bubblewrap")
def test_grading_several_submissions_requires_root_or_consent(student):
    printed = student.run(".venv/bin/fab grade labs/lab5 --lab 5", code=2)
    assert "--trusted" in printed
    assert "\nsudo " in printed


def test_grading_requires_root_if_namespaces_are_blocked(student):
    printed = student.run(".venv/bin/fab grade labs/reference", code=2, prefix=IN_CHROOT)
    assert "requires user namespaces" in printed
    assert "\nsudo " in printed
    assert "--no-sandbox" in printed


def test_a_student_can_grade_without_a_sandbox_if_namespaces_are_blocked(student):
    isolated = ("unshare", "--net", "--pid", "--fork", "--kill-child", "--mount-proc")
    isolated += ("sh", "-c", 'ip link set lo up && "$@"', "sh")
    script = f"""
        umask 077
        sleep 600 & bystander=$!
        {grade_command(student)} labs/reference --faults crash --no-sandbox
        kill $bystander
    """
    printed = student.run(script.strip(), prefix=(*isolated, *IN_CHROOT))
    assert "reference (crash): 1 of 1 run correct" in printed
    assert "reference (words): 1 of 1 run correct" in printed


def test_the_error_suggests_alternatives_if_namespaces_are_required_but_blocked(student):
    inventory = 'sed \'/^connection/s/"auto"/"netns"/\' inventory.toml >own.toml'
    status = f"{inventory}; .venv/bin/fab status --inventory own.toml"
    printed = student.run(status, code=2, prefix=IN_CHROOT)
    assert "Operation not permitted" in printed
    assert "SSH" in printed
    assert "\nsudo " in printed


def test_hosts_run_as_plain_processes_if_namespaces_are_blocked(student):
    (student.home / CLONE / "small.toml").write_text(SMALL_CLUSTER)
    small = "export FAULTLINE_INVENTORY=small.toml;"
    slow = ".venv/bin/fab slow-worker --cpu 50 --unmeasured restore-worker"
    printed = student.run(f"{small} scripts/quickstart; {slow}", prefix=IN_CHROOT)
    assert "plain processes on 127." in printed
    assert "matches an independent recount" in printed

    # Namespaces are available outside the chroot, but the existing hosts remain plain processes.
    assert "no firewall" in student.run(f"{small} .venv/bin/fab partition")

    student.run(f"{small} .venv/bin/fab destroy --yes")
    poll(lambda: not student.has_processes())
    assert not list(student.home.glob(".local/share/faultline/*/hosts"))


@large
def test_plain_processes_keep_their_data_in_a_directory_with_any_name(student):
    data = student.home / ("José O'Neil " * 10)
    inventory = SMALL_CLUSTER.replace("hosts = 2", 'hosts = 1\nconnection = "loopback"')
    (student.home / CLONE / "linked.toml").write_text(inventory)
    fab = f'XDG_DATA_HOME="{data}" FAULTLINE_INVENTORY=linked.toml .venv/bin/fab'
    try:
        student.run(f"{fab} provision start-job --input README.md --name kept")
        assert list(data.glob("**/small/h1/jobs/kept"))
        (private,) = Path("/var/tmp").glob(f"faultline-{pwd.getpwnam(student.name).pw_uid}-*")
        student.run(f"flock --nonblock {private} true", code=1)  # keeps systemd-tmpfiles away
        assert "changed=0" in student.run(f"{fab} provision verify")
    finally:
        student.run(f"{fab} destroy --yes")
    poll(lambda: not student.has_processes())
    assert not private.exists()
    assert not list(data.glob("faultline/*/*"))


@large
@pytest.mark.needs("postgresql")
def test_the_postgres_example_finds_stale_reads_without_root(student):
    """This is a hard case: the client uses a C library, and PostgreSQL refuses to run as root."""
    script = "cd examples/postgres; PYTHONPATH=$OLDPWD $OLDPWD/.venv/bin/python -m pytest"
    printed = student.run(script, code=1)
    assert re.search(r"\ninvalid: .* not linearizable", printed), printed


@large
@pytest.mark.needs("mariadb-server")
def test_the_mariadb_example_finds_a_lost_update_without_root(student):
    script = "cd examples/mariadb; PYTHONPATH=$OLDPWD $OLDPWD/.venv/bin/python -m pytest"
    printed = student.run(script, code=1)
    assert "FAILED test_mariadb.py::test_no_update_is_lost[repeatable read]" in printed
    assert "= 1 failed, 1 passed" in printed
