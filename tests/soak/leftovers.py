"""Find anything that a destroyed cluster has left on this machine."""

from __future__ import annotations

import subprocess

import psutil

ROOTS = ("/sys/fs/cgroup", "/var/lib", "/var/log", "/run", "/etc", "/tmp", "/dev/shm", "/root")


def leftovers(cluster: str) -> list[str]:
    """List the namespaces, links, rules, users, processes and files named after a cluster."""
    network = _lines("ip", "netns", "list") + _lines("ip", "-o", "link") + _lines("iptables-save")
    users = _lines("cat", "/etc/passwd", "/etc/group")
    files = _lines("find", *ROOTS, "-maxdepth", "5", "-name", f"*{cluster}*")
    own = psutil.Process()
    spared = {own.pid, *(parent.pid for parent in own.parents())}
    processes = [
        f"process {process.pid}: {' '.join(process.info['cmdline'] or ())}"
        for process in psutil.process_iter(["cmdline"])
        if process.pid not in spared
    ]
    return [line for line in [*network, *users, *files, *processes] if cluster in line]


def _lines(*command: str) -> list[str]:
    # Ignore the exit code, because `find` fails if a file is deleted during the search.
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    return done.stdout.splitlines()
