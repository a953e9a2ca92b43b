"""Record the runs, experiment results and grades that a release writes, for test_files.py.

    sudo python3 tests/migrations/record_files.py COMMIT CHECKOUT

CHECKOUT must have the release's files, and a `.venv` with its dependencies, greenlet and pytest.
There is no network during the recording, so the hosts' wheels must already be in `.cache`. To put
them there, provision and destroy a cluster with XDG_CACHE_HOME=CHECKOUT/.cache.

Two files go to tests/data/releases/COMMIT:

    files.tar.xz    the directories that the release wrote
    files.json      what the release itself reported about them

Everything runs in private namespaces, so that the files contain no path or name of this machine.
"""

import json
import os
import shlex
import shutil
import subprocess
import sys
import tarfile
import time
from pathlib import Path

RELEASES = Path(__file__).resolve().parents[1] / "data/releases"
TREE = Path("/srv/faultline")
WORK = Path("/srv/work")
PYTHON = f"{TREE}/.venv/bin/python"
ENVIRONMENT = {
    "PATH": "/usr/sbin:/usr/bin:/sbin:/bin",
    "LANG": "C.UTF-8",
    "HOME": "/srv",
    "PYTHONPATH": str(TREE),
    "XDG_CACHE_HOME": f"{TREE}/.cache",
    "FAULTLINE_INVENTORY": f"{WORK}/inventory.toml",
}
ISOLATE = f"""
hostname example
ip link set lo up
mkdir -p /var/lib/faultline /run/netns
for folder in /var/lib/faultline /run/netns /srv; do mount -t tmpfs -o mode=755 tmpfs $folder; done
mkdir {TREE} {WORK}
mount --bind "$0" {TREE}
exec "$@"
"""
INVENTORY = """\
hosts = [{name = "h1", address = "198.18.0.1"}, {name = "h2", address = "198.18.0.2"}]

[cluster]
name = "recorded"
connection = "netns"

[workers]
per_host = 1
"""
#: A second test for the example's broken store, in the releases that have `chaos(clients=...)`.
CHAOS_TEST = """

def test_chaos(faultline_cluster):
    schedule = [(0.5, "partition --isolate h3 --for 1"), (1, "kill --host h2 --process node")]
    assert faultline_cluster.chaos(clients=client, schedule=schedule, duration=3, rate=5)
"""
#: Images and pages are large, and are drawn again from the other files.
LEFT_OUT = (".png", ".svg", ".html")


def run(*arguments, cwd=WORK):
    """Run the release's Python. Failures are expected, since they are part of what we record."""
    print(shlex.join(arguments), flush=True)
    command = [PYTHON, *arguments]
    return subprocess.run(command, cwd=cwd, env=ENVIRONMENT, stdout=subprocess.PIPE, check=False)


def fab(line):
    process = run(f"{TREE}/.venv/bin/fab", "-r", str(TREE), *shlex.split(line), "--json")
    answer = json.loads(process.stdout)
    if isinstance(answer.get("error"), dict) and len(answer) == 1:
        sys.exit(f"`fab {line}` failed: {answer}")
    return answer


def has_option(command, option):
    return option.encode() in run(f"{TREE}/.venv/bin/fab", "-r", str(TREE), "-h", command).stdout


def record_cluster_runs():
    (WORK / "in").mkdir()
    for number in range(8):
        (WORK / f"in/{number}.txt").write_text(f"the quick fox number-{number}\n" * 50)

    try:
        fab("provision")
        fab("slow-worker --all --cpu 50 --for 60")
        fab(f"start-job --name books --input '{WORK}/in/*.txt'")
        fab("verify --job books")
        fab(f"retract --job books --input {WORK}/in/0.txt")
        fab("verify --job books")
        fab("heal")
        fab("pause-worker --all --for 4")  # causes backpressure
        fab(f"stream --name feed --input '{WORK}/in/*' --rate 20 --loop --duration 5 --in-flight 4")
        fab("verify --job feed")
        fab("heal")
        if (TREE / "examples/kv").exists():
            record_stale_read()
        fab("delete-job --job books")
        fab("delete-job --job feed")
        fab("chaos --duration 6 --interval 2 --seed 1 --faults kill-worker,partition --no-shrink")
    finally:
        fab("destroy --yes")


def record_stale_read():
    """Record another program's history, which is invalid, during a partition."""
    fab("partition --isolate h2 --for 60")
    lines = []
    for kind, value in (("write", 1), ("write", 2), ("read", 1)):
        operation = {"process": kind, "kind": kind, "of": "x", "result": "ok", "value": value}
        lines.append(json.dumps({**operation, "began": time.time(), "ended": time.time()}))
        time.sleep(0.1)
    fab("heal")

    (WORK / "stale.jsonl").write_text("\n".join(lines))
    fab("record-history stale.jsonl")


def record_example():
    """Run the tests of the example store, which loses writes."""
    example = shutil.copytree(TREE / "examples/kv", WORK / "kv")
    if "shrink_for" in (TREE / "faultline/api.py").read_text():
        with (example / "test_kv.py").open("a") as file:
            file.write(CHAOS_TEST)

    print(run("-m", "pytest", "-p", "faultline.pytest_plugin", cwd=example).stdout.decode())
    for path in example.glob("runs/*-*"):
        shutil.move(path, WORK / "runs")


def record_experiments():
    names = [entry["name"] for entry in fab("experiments")["experiments"]]
    selected = [name for name in ("workers", "thief") if name in names]
    return {name: fab(f"experiment {name} --quick") for name in selected}


def record_grades():
    """Grade a correct, a wrong and an empty submission, and the reference solution of lab 5."""
    for name in ("right", "wrong"):
        shutil.copytree(TREE / "labs/reference", WORK / "class" / name)
    worker = WORK / "class/wrong/worker.py"
    worker.write_text(worker.read_text().replace("str(text).split", "str(text).upper().split"))
    (WORK / "class/empty").mkdir()
    (WORK / "class/empty/notes.txt").write_text("I ran out of time.\n")
    (WORK / "points.toml").write_text("none = 1\ncrash = 2\nslow = 4\n")

    lines = {"grades": "class --lab 2 --points points.toml"}
    if (TREE / "labs/lab5").exists():
        lines["grades-5"] = f"{TREE}/labs/lab5/reference --faults healthy,partition"
    python = f" --python {PYTHON}" if has_option("grade", "--python") else ""

    grades = {}
    for output, line in lines.items():
        command = f"grade {line} --runs 1 --jobs 1 --output {output}{python}"
        grades[output] = {"command": command, "answer": fab(command)}
    return grades


def without_details(member):
    member.uid = member.gid = 0
    return None if member.name.endswith(LEFT_OUT) else member


def record(folder):
    (WORK / "inventory.toml").write_text(INVENTORY)
    record_cluster_runs()
    if (TREE / "examples/kv").exists():
        record_example()

    reported = {"runs": fab("runs")["runs"], "experiments": record_experiments()}
    checkable = [entry for entry in reported["runs"] if entry["kind"] in ("chaos", "history")]
    reported["checks"] = {entry["run"]: fab(f"check --run {entry['run']}") for entry in checkable}
    reported["grades"] = record_grades() if has_option("grade", "--output") else {}

    folder.mkdir(parents=True, exist_ok=True)
    (folder / "files.json").write_text(json.dumps(reported, separators=(",", ":")) + "\n")
    with tarfile.open(folder / "files.tar.xz", "w:xz") as archive:
        for name in ("runs", "report", *reported["grades"]):
            archive.add(WORK / name, name, filter=without_details)


if __name__ == "__main__":
    commit, *checkout = sys.argv[1:]
    if checkout:
        unshare = ["unshare", "--mount", "--uts", "--net", "sh", "-ec", ISOLATE, *checkout]
        os.execvp("unshare", [*unshare, sys.executable, os.path.abspath(__file__), commit])
    record(RELEASES / commit)
