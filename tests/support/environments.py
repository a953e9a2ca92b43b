"""Give a test cluster a ready-made Python environment.

Unpacking and compiling the hosts' packages takes about two seconds of CPU time, which is half the
cost of provisioning a host. It is therefore done once per test run, and clusters get a copy.
"""

import atexit
import os
import platform
import shutil
import subprocess
import sys
import tempfile
from functools import cache
from pathlib import Path

from provision.connect.placement import LOOPBACK, MARK
from provision.host.operations import MACHINE_LOCK
from provision.software.installer import LIST_FILES
from provision.software.wheels import Platform, bundle

PYTHON = os.path.realpath(sys._base_executable)
#: A script that creates a cluster's directory. It runs under MACHINE_LOCK, so that another
#: cluster's `fab destroy` cannot remove the base directory in the meantime.
CREATE_FOLDER = """
[ -d {base} ] || {{ mkdir -p {base} && touch {base}/{mark}; }}
mkdir -p {cluster}/env && printf %s '{kind}' >{cluster}/{mark}
"""


def preinstall(inventory):
    """Copy the environment into a new cluster, so that provisioning finds it installed.

    This does nothing without root, because only root can write to the hosts' directories. If the
    hosts need a different environment, provisioning installs that one as usual.
    """
    host = inventory.hosts[0]
    folder = Path(inventory.cluster_folder(host))
    # Hosts run the system's Python, so they cannot use an environment built for another Python.
    if os.geteuid() != 0 or folder.exists() or not PYTHON.startswith("/usr/bin/"):
        return
    original = _installed_environment()
    kind = LOOPBACK if inventory.cluster.connection == LOOPBACK else ""
    script = CREATE_FOLDER.format(base=host.data, cluster=folder, mark=MARK, kind=kind)
    subprocess.run([*MACHINE_LOCK.split(), "sh", "-ec", script], check=True, umask=0o022)
    copy = folder / "env" / original.name
    subprocess.run(["cp", "-a", original, copy], check=True)
    for path in (copy / "bin").iterdir():  # scripts contain the path of their interpreter
        if not path.is_symlink():
            path.write_bytes(path.read_bytes().replace(bytes(original), bytes(copy)))
    (copy / ".complete").unlink()
    listing = subprocess.check_output(LIST_FILES, cwd=copy)
    (copy / ".complete").write_bytes(listing)


@cache
def _installed_environment():
    # scripts/test provides a directory that all processes share. Without it, make a private one.
    if not (folder := os.environ.get("FAULTLINE_TEST_CACHE")):
        folder = tempfile.mkdtemp(prefix="faultline-environment-")
        atexit.register(shutil.rmtree, folder, ignore_errors=True)
    built = bundle(Platform(sys.version_info[:3], platform.machine()))
    target = Path(folder, built.name)
    with tempfile.NamedTemporaryFile(suffix=".pyz") as installer:
        Path(installer.name).write_bytes(built.content)
        subprocess.run(["flock", folder, PYTHON, "-I", installer.name, target], check=True)
    return target
