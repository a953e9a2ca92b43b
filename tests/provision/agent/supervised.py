"""Run supervisord on its own, without provisioning a host."""

import subprocess
import sys
from contextlib import contextmanager

from tests.support.netns import poll

CONFIG = """
[supervisord]
logfile = {folder}/log/supervisord.log
pidfile = {folder}/run/supervisord.pid
childlogdir = {folder}/log
[unix_http_server]
file = {folder}/run/supervisor.sock
[rpcinterface:supervisor]
supervisor.rpcinterface_factory = supervisor.rpcinterface:make_main_rpcinterface
"""


@contextmanager
def supervising(folder, programs):
    """Run supervisord in a host's folder. `programs` holds the `[program:NAME]` sections."""
    for name in ("log", "run"):
        (folder / name).mkdir(exist_ok=True)
    config = folder / "supervisord.conf"
    config.write_text(CONFIG.format(folder=folder) + programs)
    command = [sys.executable, "-m", "supervisor.supervisord", "--nodaemon", "-c", config]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
        try:
            poll((folder / "run/supervisord.pid").exists)  # written once the socket is listening
            yield
        finally:
            process.terminate()
