"""Finding and pausing a process's descendants, with and without the kernel's lists of children."""

import os
import subprocess
import sys

import pytest

from cgroups import processes
from provision.agent.programs import process_tree
from provision.agent.programs.process_tree import ProcessTree

#: A subreaper with a grandchild that a thread started, and a daemon that keeps forking and exiting.
FAMILY = """
import os, subprocess, sys, threading
from provision.agent.programs.reaper import adopt_orphans
adopt_orphans()
if os.fork() == 0:
    for _ in range(300):
        if os.fork():
            os._exit(0)
    os.execvp("sleep", ["sleep", "600"])
shell = ["sh", "-c", "(echo; exec sleep 600) & wait"]
threading.Thread(target=subprocess.run, args=[shell]).start()
sys.stdin.read()
"""


@pytest.fixture
def tree():
    command = [sys.executable, "-c", FAMILY]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as top:
        top.stdout.readline()
        tree = ProcessTree(processes.look(top.pid), with_top=False)
        yield tree
        tree.kill()
        top.kill()


@pytest.mark.parametrize("lists_children", [processes.LISTS_CHILDREN, False])
def test_a_pause_reaches_orphans_and_the_children_of_threads(tree, lists_children, monkeypatch):
    monkeypatch.setattr(processes, "LISTS_CHILDREN", lists_children)
    tree.pause()

    members = tree.members()
    assert len(members) >= 3
    assert {member.state for member in members} == {"T"}


@pytest.mark.skipif(not processes.LISTS_CHILDREN, reason="the kernel does not list children")
def test_the_search_reads_no_unrelated_process(tree, monkeypatch):
    read = processes.read
    read_pids = set()

    def record_and_read(pid, name):
        read_pids.add(pid)
        return read(pid, name)

    monkeypatch.setattr(processes, "read", record_and_read)
    assert process_tree.descendants(tree.top.pid)
    assert os.getpid() not in read_pids
