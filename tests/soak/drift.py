"""scripts/soak --drift: damage the hosts at random, and check that provisioning repairs them.

The candidates come from `managed_paths` and `trees`, so anything that provisioning learns to manage
is tested too. The job's input is deleted, so that its counts cannot be recounted.
"""

import os
import re
import secrets
import shutil
import signal
import subprocess
import sys
import time
from collections import Counter
from contextlib import suppress
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory

from faultline_common.reporting.exit_codes import handle_interruptions
from provision.agent.programs import lifecycle
from provision.connect.factory import capabilities
from provision.host import layout
from provision.host.probes import integrity
from tests.soak.options import options
from tests.support.netns import netns_cluster, poll, ssh_cluster

#: The number of rounds in a sequence, and the most kinds of damage in a round.
ROUNDS, DAMAGES = 6, 4
MODES = (0o000, 0o400, 0o600, 0o644, 0o700, 0o777, 0o2755)
#: The owner of damaged files. No program runs as this user.
STRANGER = 54321
DATA = ("jobs", "redis", "disk/jobs", "disk/redis")
PROGRAM = {"name": "idle", "command": "sleep 9000", "ready": "run:true"}


class Vandal:
    """Damages a cluster that has a verified job, and checks that provisioning repairs it."""

    def __init__(self, cluster, inputs, seed):
        self.cluster = cluster
        self.inputs = inputs
        self.rng = Random(seed)
        cluster.fab("provision")
        self.counts = self.count("kept")

    def count(self, job):
        """Count and verify a job, delete its input, and return its counts."""
        words = [f"{job}-{number % 300}" for number in range(2000)]
        files = [self.inputs / f"{job}-{number}.txt" for number in range(4)]
        for file in files:
            file.write_text(" ".join(words))
        self.cluster.call("start-job", "--name", job, "--input", f"{self.inputs}/{job}-*.txt")
        assert self.cluster.call("verify", "--job", job)["verdict"] == "valid"
        for file in files:
            file.unlink()
        return Counter(words * len(files))

    def play_round(self):
        # The other hosts keep their data, because nothing can restore the last copy.
        host_that_may_lose_data = self.rng.choice(self.cluster.inventory.hosts)
        damages = 0
        while damages < self.rng.randint(1, DAMAGES):
            host = self.rng.choice(self.cluster.inventory.hosts)
            if description := self.damage(host, may_lose_data=host == host_that_may_lose_data):
                print(f"  {description}", flush=True)
                damages += 1
        self.assert_repaired()

    def assert_repaired(self):
        check = self.cluster.call("provision", "--check", code=(0, 1))["hosts"].values()
        assert any(host["changed"] or host["failed"] for host in check), "--check saw no drift"
        self.follow_remedies(host.get("error", "") for host in check)
        self.cluster.fab("provision")
        second = self.cluster.fab("provision", "--verbose").stdout
        assert not re.search("changed=[1-9]", second), second
        for host in self.cluster.inventory.replicas:
            top = self.cluster.call("top", "--job", "kept", "--host", host.name, "--limit", "0")
            assert Counter(dict(top["words"])) == self.counts

    def follow_remedies(self, errors):
        """Provisioning may refuse a directory that it cannot recognize, if it says what to do."""
        for error in errors:
            if remedy := re.search("`(chown [^`]+)`", error):
                print(f"  remedy: {remedy[1]}", flush=True)
                subprocess.run(["sh", "-c", remedy[1]], check=True)
                check = self.cluster.call("provision", "--check", code=(0, 1))["hosts"].values()
                self.follow_remedies(host.get("error", "") for host in check)
                return

    def damage(self, host, may_lose_data):
        """Do some damage to a host and describe it, or return "" if the choice had no effect."""
        kinds = [self.damage_managed_path] * 6
        kinds += [self.damage_environment, self.damage_contents, self.damage_resource]
        return self.rng.choice(kinds)(host, may_lose_data)

    def pick(self, candidates):
        """Choose one, in a way that the number of candidates does not affect any later choice."""
        return candidates[int(self.rng.random() * len(candidates))]

    def damage_managed_path(self, host, may_lose_data):
        inventory = self.cluster.inventory
        cluster_folder = Path(inventory.cluster_folder(host))
        # The base directory is shared with other clusters.
        paths = map(Path, layout.managed_paths(inventory, host))
        paths = [path for path in paths if path.is_relative_to(cluster_folder)]
        # Without this file, the host is migrated, which stops if other damage puts data at risk.
        paths.remove(Path(layout.format_path(inventory.folder(host))))
        if self.rng.random() < 0.4:  # there are fewer directories, but they do more harm
            paths = [path for path in paths if path.is_dir()] or paths
        path = self.pick(paths)
        data = [Path(inventory.folder(host), name) for name in DATA]
        holds_data = any(folder.is_relative_to(path) for folder in data)
        may_delete = path != cluster_folder and (may_lose_data or not holds_data)
        return self.damage_path(path, may_delete)

    def damage_environment(self, host, _):
        environment = (self.cluster.folder(host.name) / "env").resolve()
        if not (marker := environment / ".complete").is_file():
            return ""
        names = sorted(re.findall(r" \./(.+)", marker.read_text()))
        if self.rng.random() < 0.5:  # provisioning itself needs this code
            needed = "/(provision|supervisor|cli|msgspec|psutil)/"
            names = [name for name in names if re.search(needed, name)]
        return self.damage_path(environment / self.pick(names), may_delete=True) if names else ""

    def damage_contents(self, host, _):
        """Give away the files that a program has written, as a restore from a backup might."""
        tree = self.rng.choice(list(integrity.trees(self.cluster.inventory, host)))
        children = [path for path in Path(tree.path).glob("*") if path.name != tree.skipped]
        if not children:
            return ""
        subprocess.run(["chown", "-fhR", str(STRANGER), *children], check=False)
        return f"chown the contents of {tree.path}"

    def damage_resource(self, host, _):
        inventory, folder = self.cluster.inventory, self.cluster.folder(host.name)
        programs = self.cluster.programs(host.name)
        kind = self.rng.choice(["program", "supervisord", "namespace", "interface", "user"])
        if kind == "program" and programs:
            name = self.pick(sorted(programs))
            lifecycle.stop(str(folder), [name])
            return f"stop {name} on {host.name}"
        if kind == "supervisord" and programs and (folder / "run/supervisord.pid").exists():
            os.kill(int((folder / "run/supervisord.pid").read_text()), signal.SIGKILL)
            poll(lambda: not self.cluster.programs(host.name))
            return f"kill supervisord on {host.name}"
        if kind == "user" and not inventory.workers.user:
            user = self.rng.choice(inventory.users)
            done = subprocess.run(["userdel", "--force", user], capture_output=True, check=False)
            return "" if done.returncode else f"delete user {user}"
        if kind in ("namespace", "interface") and capabilities(inventory).has_namespace:
            namespace = inventory.namespace(host)
            command = (
                f"netns del {namespace}" if kind == "namespace" else f"-n {namespace} link del eth0"
            )
            done = subprocess.run(["ip", *command.split()], capture_output=True, check=False)
            return "" if done.returncode else f"ip {command}"
        return ""

    def damage_path(self, path, may_delete):
        action = self.rng.choice(["delete", "delete", "truncate", "chown", "chown -R", "chmod"])
        if not os.path.lexists(path):
            return ""
        if action == "delete" and may_delete:
            delete(path)
        elif path.is_symlink():  # its target may be the system's Python
            return ""
        elif action == "truncate" and path.is_file() and path.stat().st_size:
            os.truncate(path, self.rng.choice([0, path.stat().st_size // 2]))
        elif action.startswith("chown") and not self.cluster.inventory.cluster.one_user:
            # Running programs may delete files in the meantime, so ignore errors.
            subprocess.run([*action.split(), "-fh", f"{STRANGER}:{STRANGER}", path], check=False)
        elif action == "chmod" and (mode := self.rng.choice(MODES)) != path.stat().st_mode & 0o7777:
            path.chmod(mode)
            action = f"chmod {mode:o}"
        else:
            return ""
        return f"{action} {path}"


def delete(path):
    """Delete a file or directory. Like `rm -rf`, leave any mount points and their parents.

    Running programs may add files to the directory in the meantime.
    """

    def is_deleted():
        if path.is_dir() and not path.is_symlink():
            shutil.rmtree(path, ignore_errors=True)
        else:
            path.unlink(missing_ok=True)
        return not os.path.lexists(path) or has_only_mount_points(path)

    poll(is_deleted)


def has_only_mount_points(path):
    """Return True if `path` is an empty mount point, or contains nothing but such mount points."""
    if not path.is_dir():
        return False
    children = list(path.iterdir())
    if not children:
        return path.is_mount()
    return all(has_only_mount_points(child) for child in children)


def play(seed):
    """Run one sequence on a new cluster, whose kind depends on the seed."""
    rng = Random(seed)
    connection = rng.choice(["netns", "netns", "loopback", "ssh"])
    mode = rng.choice(["crdt", "crdt", "single", "wait"])
    redis = {"replication": mode, "tls": rng.random() < 0.3}
    settings = {"connection": connection} | ({"disk": "64MiB"} if rng.random() < 0.3 else {})
    print(f"seed {seed}: {settings | redis}", flush=True)
    tables = {"workers": {"per_host": 1}, "redis": redis, "programs": [PROGRAM]}
    tables["job"] = {"shared_files": True}
    new_cluster = ssh_cluster if connection == "ssh" else netns_cluster
    with TemporaryDirectory(prefix="faultline-", dir="/var/tmp") as name:
        folder = Path(name)
        folder.chmod(0o755)
        with new_cluster(folder, 3 if mode == "wait" else 2, **tables) as cluster:
            cluster.edit(lambda document: document["cluster"].update(settings))
            vandal = Vandal(cluster, folder, seed)
            for number in range(1, ROUNDS + 1):
                print(f" round {number}", flush=True)
                vandal.play_round()
            vandal.count("afterward")


def main():
    arguments = options()
    first = secrets.randbits(32) if arguments.seed is None else arguments.seed
    end = time.monotonic() + arguments.seconds
    sequences = 0
    failed = []
    handle_interruptions()
    with suppress(KeyboardInterrupt):
        while not sequences or time.monotonic() < end:
            seed = first + sequences
            try:
                play(seed)
            except Exception as error:
                print(f"FINDING (seed {seed}): {error!s}", flush=True)
                failed.append(seed)
            sequences += 1
    print(f"{sequences} sequences, {len(failed)} failed")
    for seed in failed:
        print(f"replay: scripts/soak --drift --seed {seed} --seconds 0")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
