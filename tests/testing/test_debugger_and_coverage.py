"""A user's test works under tools that follow its Python subprocesses."""

import os
import subprocess
import sys

import coverage
import pytest

from tests.runner.machine import needs_namespaces
from tests.support.netns import CHECKOUT, unique_name, write_inventory

pytestmark = [pytest.mark.cluster, needs_namespaces]
TEST = """\
import socket, subprocess, sys

def client(history, host):
    with history.write("x", 1):
        pass

def test_it(faultline_cluster):
    faultline_cluster.timeline = lambda run: {"html": "/none"}  # a plot takes seconds
    with faultline_cluster.clients(client), faultline_cluster.pause(host="h1"):
        pass
    with faultline_cluster.inside("h1"):
        socket.create_server(("h1", 0)).close()
    subprocess.run([sys.executable, "-m", "faultline", "faults"], check=True)
"""
#: The line of TEST that only a client runs.
CLIENT_LINE = 4


def run_without_root(folder, *python_arguments):
    """Run TEST as user 1000 in a user namespace, where it can still read the checkout."""
    settings = {"name": unique_name(), "counting": False, "hosts": 1, "connection": "netns"}
    programs = [{"name": "idle", "command": "sleep 600"}]
    cluster = write_inventory(folder / "own.toml", {"cluster": settings, "programs": programs})
    (folder / "test_it.py").write_text(TEST)

    user = ("unshare", "--map-user=1000", "--map-group=1000")
    plugins = ("--disable-plugin-autoload", "-p", "faultline.pytest_plugin")
    variables = {
        "FAULTLINE_INVENTORY": cluster.path,
        "XDG_DATA_HOME": folder,
        "PYTHONPATH": CHECKOUT,
    }
    done = subprocess.run(
        [*user, sys.executable, *python_arguments, "-m", "pytest", *plugins, "test_it.py"],
        cwd=folder,
        env=os.environ | variables,
        capture_output=True,
        text=True,
        check=False,
    )
    assert "1 passed" in done.stdout, done.stdout + done.stderr


def test_a_test_passes_under_debugpy(tmp_path):
    run_without_root(tmp_path, "-m", "debugpy", "--listen", "127.0.0.1:0")


def test_coverage_measures_clients_but_not_helper_processes(tmp_path):
    (tmp_path / ".coveragerc").write_text(
        "[run]\npatch = subprocess\ninclude = */test_it.py, */dispatch/*\n"
    )
    run_without_root(tmp_path, "-m", "coverage", "run")

    lines = {}
    for path in tmp_path.glob(".coverage.*"):
        data = coverage.CoverageData(path)
        data.read()
        for file in data.measured_files():
            lines.setdefault(os.path.basename(file), set()).update(data.lines(file))
    assert CLIENT_LINE in lines["test_it.py"]
    assert "command_server.py" not in lines
