"""Record the host directories and the backup that a release writes, for the migration's tests.

    sudo .venv/bin/python -m tests.migrations.record_hosts COMMIT

The release runs a two-host cluster with its own `fab`. Three files go to
tests/data/releases/COMMIT:

    hosts.tar.xz    the cluster's directory and the jobs' files, relative to /var/lib/faultline
    backup.*        a backup of all jobs
    hosts.json      what the release answered just before its hosts were stopped

Everything runs in private namespaces, so that the files contain no path or name of this machine.
"""

import bz2
import fcntl
import fnmatch
import gzip
import json
import os
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import tarfile
import tomllib
from contextlib import ExitStack, contextmanager
from pathlib import Path
from subprocess import DEVNULL, PIPE

from provision.software.cache import cache
from tests.support.netns import CHECKOUT, poll

TREE = Path("/srv/faultline")
DATA = Path("/var/lib/faultline")
PYTHON = TREE / ".venv/bin/python"
FAB = (TREE / ".venv/bin/fab", "--search-root", TREE)
MERGE_COUNTERS = TREE / "scripts/merge_counters"
ENVIRONMENT = {
    "PATH": "/usr/sbin:/usr/bin:/sbin:/bin:/usr/local/bin",
    "LANG": "C.UTF-8",
    "HOME": "/srv",
    "XDG_CACHE_HOME": f"{TREE}/.cache",
    "FAULTLINE_INVENTORY": "/srv/inventory.toml",
}
HOSTS = {"h1": "198.18.0.1", "h2": "198.18.0.2"}
INVENTORY = """\
[cluster]
name = "{name}"
connection = "netns"

[redis]
compact_after = 1

[[hosts]]
name = "h1"
address = "198.18.0.1"

[[hosts]]
name = "h2"
address = "198.18.0.2"
"""
#: Fills the release's cache with the hosts' wheels. Their module has moved between releases.
DOWNLOAD = """
import glob, importlib, os, sys
[path] = glob.glob("provision/**/wheels.py", recursive=True)
wheels = importlib.import_module(path.removesuffix(".py").replace("/", "."))
wheels.bundle(wheels.Platform(tuple(sys.version_info[:3]), os.uname().machine))
"""
#: Code, secrets, logs that faultline only displays, and the controller's runs.
LEFT_OUT = ("*/env", "*/__pycache__", "*/etc/secrets", "*.acl", "*.key", "*/log/*.log", "*/runs")
KEPT = ("*/log/supervisord.log",)

#: Has both forms of é, a script with combining marks, and unusual whitespace.
LINE = "The caf\u00e9 and the cafe\u0301 don't sell 2 हिन्दी books,\u00a0Straße\u2003東京.\n"
#: Has a quoted line break and an empty field.
TWEETS = 'id,text\n1,"green  tea\n2,""hot"""\n3,\n4,cafe\u0301 caf\u00e9 #tea\n'
APP = '''\
"""Sort lines. The task that reads the line "wait" blocks as long as /srv/gate exists."""

import os
import time


def map(place, line):
    while line == "wait" and os.path.exists("/srv/gate"):
        open("/srv/reached/gate", "w").close()
        time.sleep(0.1)
    yield line, ()


def reduce(line, times):
    yield from times
'''


def run(*command, **options):
    return subprocess.run(command, check=True, **options)


def install(commit):
    """Install a release at TREE, in a new mount namespace. It is cached for the next time."""
    folder = cache() / "releases" / commit
    folder.mkdir(parents=True, exist_ok=True)

    os.unshare(os.CLONE_NEWNS)
    run("mount", "--make-rprivate", "/")
    for path in (TREE.parent, DATA, Path("/run/netns")):
        run("mount", "--mkdir", "-t", "tmpfs", "-o", "mode=755", "tmpfs", path)
    run("mount", "--mkdir", "--bind", folder, TREE)
    if (TREE / ".installed").exists():
        return

    git = ("git", "-c", "safe.directory=*", "-C", CHECKOUT)
    run("tar", "-x", "-C", TREE, input=run(*git, "archive", commit, capture_output=True).stdout)
    project = tomllib.loads((TREE / "pyproject.toml").read_text())["project"]
    oldest_python = "python" + project["requires-python"].removeprefix(">=")

    run(oldest_python, "-m", "venv", TREE / ".venv", env=ENVIRONMENT)
    run(PYTHON, "-m", "pip", "install", "--quiet", "--editable", f"{TREE}[control]")
    run(PYTHON, "-c", DOWNLOAD, cwd=TREE, env=os.environ | ENVIRONMENT)
    (TREE / ".installed").touch()


class Release:
    """The cluster of the installed release."""

    def __init__(self, commit):
        self.name = f"r{commit}"
        self.files = DATA / f"{self.name}-files"
        #: The command line that started each job.
        self.commands = {}

    def start(self, *arguments, program=FAB):
        print(shlex.join(map(str, arguments)), flush=True)
        # A map-reduce job remembers its working directory, so that has to be in the archive.
        options = {"cwd": self.files, "env": ENVIRONMENT, "stdin": DEVNULL, "stdout": PIPE}
        return subprocess.Popen([PYTHON, *program, *arguments], text=True, **options)

    def ask(self, *arguments, codes=(0,), program=FAB):
        """Run a command, and return its JSON answer with the exit code added."""
        process = self.start(*arguments, "--json", program=program)
        output, _ = process.communicate(timeout=240)
        assert process.returncode in codes, output
        return {**json.loads(output), "exit_code": process.returncode}

    def has(self, command, option=""):
        """Return True if the release has a command, and the command has the option."""
        process = self.start("--help", command)
        output, _ = process.communicate()
        return process.returncode == 0 and option in output

    def redis(self, host, *command):
        password = (DATA / self.name / host / "etc/secrets/admin").read_text().strip()
        [namespace] = Path("/run/netns").glob(f"*{self.name}*{host}")
        client = ("nsenter", f"--net={namespace}", "redis-cli", "-e", "-h", HOSTS[host])
        environment = ENVIRONMENT | {"REDISCLI_AUTH": password}
        done = run(*client, "--user", "admin", *command, env=environment, capture_output=True)
        return done.stdout.decode().strip()

    def applied(self, job, host):
        """Return how many of a job's splits a replica has."""
        keys = [f"{{{job}}}:applied:{origin}" for origin in HOSTS]
        return sum(int(self.redis(host, "BITCOUNT", key)) for key in keys)

    def supervisorctl(self, *arguments):
        for host in HOSTS:
            folder = DATA / self.name / host
            run(folder / "env/bin/supervisorctl", "-c", folder / "etc/supervisord.conf", *arguments)

    def write(self, job, name, content):
        path = self.files / job / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content if isinstance(content, bytes) else content.encode())

    def write_texts(self, job, count, lines=3):
        for number in range(count):
            self.write(job, f"{number}.txt", f"{LINE}{job} file{number}\n" * (lines + number))

    def command(self, command, job, *options):
        """Return the arguments that start a job on the files in its directory."""
        source = () if "--watch" in options else ("--input", f"{self.files}/{job}/*")
        arguments = [command, "--name", job, *source, *map(str, options)]
        self.commands[job] = ["fab", *arguments]
        return arguments

    def count(self, job, *options, codes=(0,)):
        return self.ask(*self.command("start-job", job, *options), codes=codes)

    def map_reduce(self, job):
        self.write_texts(job, 3)
        self.write(".", "sort.py", APP)
        app = ("--app", self.files / "sort.py", "--engine", "cluster", "--no-speculation")
        output = ("--output", self.files / f"{job}-output", "--maps", 4, "--reduces", 2)
        return self.command("map-reduce", job, *app, *output)


def run_finished_jobs(release):
    release.write_texts("finished", 4, lines=20)
    release.count("finished", "--split-size", "1KiB")
    bases = [f"{{finished}}:base:{origin}" for origin in HOSTS]
    poll(lambda: all(release.redis(host, "EXISTS", *bases) == "2" for host in HOSTS))
    release.ask("retract", "--job", "finished", "--input", release.files / "finished/0.txt")
    (release.files / "finished/0.txt").unlink()

    release.write_texts("letters", 2)
    release.count("letters", "--tokenizer", "letters")
    release.write("tweets", "0.csv", TWEETS)
    # Depending on the release, an empty last row is counted as "nan", refused or skipped.
    release.write("tweets", "1.csv.gz", gzip.compress(f"{TWEETS},\n".encode()))
    if release.count("tweets", "--tokenizer", "tweets-csv", codes=(0, 2))["exit_code"] == 2:
        (release.files / "tweets/1.csv.gz").unlink()
        release.count("tweets", "--tokenizer", "tweets-csv")

    # The invalid byte comes last, because planning checks the beginning of each file.
    release.write("failed", "0.txt", b"valid text " * 7000 + b"\xff")
    release.write("failed", "1.txt", LINE)
    release.count("failed", codes=(1,))

    # A release that cannot read a file refuses the job (2), or fails the split (1).
    release.write("compressed", "0.txt.bz2", bz2.compress(LINE.encode() * 3))
    release.write("utf16", "0.txt", LINE.encode("utf-16"))
    for job in ("compressed", "utf16"):
        if release.count(job, codes=(0, 1, 2))["exit_code"] == 2:
            del release.commands[job]
            shutil.rmtree(release.files / job)

    if release.has("delete-job"):
        release.write_texts("deleted", 2)
        release.count("deleted")
        release.ask("delete-job", "--job", "deleted")
        del release.commands["deleted"]
    if release.has("stream"):
        release.write_texts("stream", 6)
        release.ask(*release.command("stream", "stream", "--rate", 2, "--window", "1s"))
    if release.has("map-reduce"):
        release.ask(*release.map_reduce("sorted"))


def inject_faults_and_repair(release):
    release.ask("slow-worker", "--host", "h1", "--cpu", "50")
    release.ask("restore-worker", "--all")
    release.ask("kill-worker", "--host", "h2")

    # With automatic repair, the hosts may copy the splits before `read-repair` does.
    manual = ("--repair", "manual") if release.has("start-job", "--repair") else ()
    release.write_texts("repaired", 2)
    release.ask("partition", "--isolate", "h2", "--for", "600")
    release.count("repaired", "--no-wait", *manual)
    poll(lambda: all(release.applied("repaired", host) for host in HOSTS))
    release.ask("heal")
    release.ask("read-repair")
    release.ask("start-job", "--name", "repaired")

    if release.has("checkpoint"):
        release.ask("checkpoint")


def start_watching(release):
    release.write("watching", "earlier.txt", "This file was there before the stream.\n")
    watch = ("--watch", release.files / "watching", "--no-wait")
    release.ask(*release.command("stream", "watching", *watch))
    poll(
        lambda: all(
            release.redis(host, "SISMEMBER", "wc:open", "watching") == "1" for host in HOSTS
        )
    )
    release.write_texts("watching", 4)
    poll(lambda: all(release.applied("watching", host) == 4 for host in HOSTS))
    # The stream recognizes this file by its ctime, so an unpacked copy would count as a new file.
    (release.files / "watching/earlier.txt").unlink()


def start_halfway(release):
    """Start a map-reduce job whose last map task blocks, and kill the controller."""
    release.write("halfway", "3.txt", "wait\n")
    Path("/srv/gate").touch()
    Path("/srv/reached").mkdir()
    Path("/srv/reached").chmod(0o777)
    with release.start(*release.map_reduce("halfway")) as controller:
        poll(Path("/srv/reached/gate").exists)
        poll(lambda: all(release.applied("halfway-map", host) >= 3 for host in HOSTS))
        controller.kill()


@contextmanager
def blocking(paths):
    """Block every process that opens one of the files, for up to 45 s."""
    with ExitStack() as stack:
        for path in paths:
            file = stack.enter_context(path.open())
            fcntl.fcntl(file, fcntl.F_SETSIG, signal.SIGURG)  # the default, SIGIO, would kill us
            fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_WRLCK)
        yield


def start_unfinished(release):
    """Start a job, and suspend the workers when they have counted four of its ten files."""
    # Workers claim about 1 MiB at a time, so the padding makes them claim one file each.
    for number in range(10):
        release.write("unfinished", f"{number}.txt", f"{LINE}file{number}".ljust(600_000, "\n"))

    release.supervisorctl("signal", "STOP", "workers:*")
    release.count("unfinished", "--split-size", "1MiB", "--no-wait")
    with blocking(sorted(release.files.glob("unfinished/*"))[4:]):
        release.supervisorctl("signal", "CONT", "workers:*")
        poll(lambda: all(release.applied("unfinished", host) == 4 for host in HOSTS), seconds=40)
        release.supervisorctl("signal", "STOP", "workers:*")


def describe_job(release, job):
    top = release.ask("top", "--job", job, "--limit", "0", codes=(0, 1, 2))
    verify = release.ask("verify", "--job", job, codes=(0, 1, 2))
    return {
        "command": release.commands[job.removesuffix("-map")],
        # `top` refuses map-reduce jobs, which have no counts.
        "counts": dict(top["words"]) if "words" in top else None,
        "complete": release.ask("status", "--job", job, codes=(0, 1))["job"]["complete"],
        "verdict": verify.get("verdict"),
        "verify_exit_code": verify["exit_code"],
        "verify_reason": verify.get("reason") or verify.get("error"),
    }


def back_up(release, jobs, target):
    """Export h1. The workers are suspended, so the file has the same counts as ``jobs``."""
    is_tar = (TREE / "wc/state_tar.py").exists()
    path = Path("/srv/backup.tar" if is_tar else "/srv/backup.sqlite")
    program = [*FAB, "merge-counters"] if release.has("merge-counters") else [MERGE_COUNTERS]
    # The exit code can be 1, because some jobs are unfinished.
    answer = release.ask("--export", "h1", "--file", path, program=program, codes=(0, 1))

    shutil.copyfile(path, target / path.name)
    return {"file": path.name, "jobs": {job: jobs[job]["counts"] for job in answer["jobs"]}}


def describe(release, target):
    """Return the contents of hosts.json. A feature that the release lacks is None."""
    names = sorted(release.redis("h1", "HKEYS", "wc:jobs").split())
    jobs = {job: describe_job(release, job) for job in names}
    windows = ("windows", "--job", "stream", "--limit", "20")
    return {
        "cluster": release.name,
        "inventory": INVENTORY.format(name=release.name),
        "jobs": jobs,
        "retracted": f"{release.files}/finished/0.txt",
        "deleted": "deleted" if release.has("delete-job") else None,
        "windows": release.ask(*windows) if release.has("windows") else None,
        "faults": release.ask("faults") if release.has("faults") else None,
        "backup": back_up(release, jobs, target),
    }


def stop(release):
    """Stop the hosts with everything on their disks. The workers never finish their splits."""
    release.supervisorctl("stop", "driver", "workers:*")
    for host in HOSTS:
        release.redis(host, "SAVE")
    release.supervisorctl("shutdown")
    poll(lambda: not list(DATA.glob("*/*/run/supervisord.pid")))


def pack(release, target):
    def select(member):
        is_left_out = any(fnmatch.fnmatch(member.name, pattern) for pattern in LEFT_OUT)
        is_kept = any(fnmatch.fnmatch(member.name, pattern) for pattern in KEPT)
        if is_left_out and not is_kept:
            return None
        # tarfile's own mtime is a float, which is too coarse to identify an input file.
        seconds, nanoseconds = divmod((DATA / member.name).lstat().st_mtime_ns, 10**9)
        member.pax_headers["mtime"] = f"{seconds}.{nanoseconds:09}"
        return member

    with tarfile.open(target / "hosts.tar.xz", "w:xz", format=tarfile.PAX_FORMAT) as archive:
        for path in sorted(DATA.iterdir()):
            archive.add(path, path.name, filter=select)


def record(commit):
    os.unshare(os.CLONE_NEWNET | os.CLONE_NEWUTS)
    run("ip", "link", "set", "lo", "up")
    socket.sethostname("example")

    target = CHECKOUT / "tests/data/releases" / commit
    target.mkdir(parents=True, exist_ok=True)
    release = Release(commit)
    release.files.mkdir()
    Path(ENVIRONMENT["FAULTLINE_INVENTORY"]).write_text(INVENTORY.format(name=release.name))
    try:
        release.ask("provision")
        run_finished_jobs(release)
        inject_faults_and_repair(release)
        if release.has("stream"):
            start_watching(release)
        if release.has("map-reduce"):
            start_halfway(release)
        start_unfinished(release)

        recorded = describe(release, target)
        stop(release)
        pack(release, target)
        (target / "hosts.json").write_text(json.dumps(recorded, indent=1) + "\n")
    finally:
        release.ask("destroy", "--yes")


if __name__ == "__main__":
    os.umask(0o022)
    install(sys.argv[1])
    record(sys.argv[1])
