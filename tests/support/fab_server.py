"""A `fab` executable that forks from a server instead of starting Python.

Unlike tests/support/forked.py, it can be called from a shell script, and it can run an old
checkout. The server runs this file as a script, so that it imports nothing from the current one.
"""

import atexit
import gc
import json
import os
import signal
import socket
import subprocess
import sys
import traceback
from contextlib import contextmanager
from importlib import import_module
from pathlib import Path
from tempfile import TemporaryDirectory

FAB = str(Path(sys.executable).with_name("fab"))
#: Modules that the server imports before it forks. Modules missing from the checkout are skipped.
PRELOAD = """
    faultline.program faultline.cluster.counts.verify faultline.cluster.counts.words
    faultline.cluster.faults.heal faultline.cluster.faults.registry
    faultline.cluster.jobs.list_and_delete faultline.cluster.jobs.mapreduce.cluster_engine
    faultline.cluster.jobs.progress.top_words faultline.cluster.jobs.revise_job
    faultline.cluster.jobs.run_map_reduce faultline.cluster.jobs.run_stream
    faultline.cluster.observe.logs faultline.cluster.observe.run_commands
    faultline.cluster.observe.show_status faultline.cluster.observe.status_screen
    faultline.cluster.replicas.after_heal faultline.cluster.replicas.merge_counters provision.doctor
    provision.provisioning provision.restart
""".split()  # noqa: SIM905
CLIENT = """#!{python} -IS
import json, os, signal, socket, sys
server = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
server.connect({address!r})
socket.send_fds(server, [json.dumps([sys.argv[1:], dict(os.environ)]).encode()], [0, 1, 2])
pid = int(server.recv(16))
signal.signal(signal.SIGINT, lambda number, _: os.kill(pid, number))
sys.exit(int(server.recv(16)))
"""


@contextmanager
def forking_fab(checkout):
    """Yield the path of an executable that behaves like `fab` run in ``checkout``."""
    with (
        TemporaryDirectory() as folder,
        socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener,
    ):
        listener.bind(address := f"{folder}/socket")
        listener.listen()
        fab = Path(folder, "fab")
        fab.write_text(CLIENT.format(python=sys.executable, address=address))
        fab.chmod(0o755)
        command = [sys.executable, "-P", __file__]
        with subprocess.Popen(command, cwd=checkout, stdin=listener) as server:
            listener.close()  # if the server dies, clients fail instead of hanging
            try:
                yield fab
            finally:
                server.kill()


def serve():
    listener = socket.socket(fileno=os.dup(0))
    sys.path.insert(0, os.getcwd())
    program = import_module("fabric.main").program
    for module in PRELOAD:
        if Path(*module.split(".")).with_suffix(".py").exists():
            import_module(module)
    if "faultline.program" in sys.modules:
        # Cache each command's parameters before forking.
        sys.modules["faultline.program"].commands()
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    gc.freeze()
    while True:
        with listener.accept()[0] as client:
            if os.fork() == 0:
                try:
                    listener.close()
                    run(program, client)
                except BaseException:
                    traceback.print_exc()
                finally:
                    os._exit(0)


def run(program, client):
    """Run one command with the client's arguments, environment and standard streams."""
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    request, streams, _, _ = socket.recv_fds(client, 1 << 17, 3)
    for number, stream in enumerate(streams):
        os.dup2(stream, number)
        os.close(stream)
    arguments, environment = json.loads(request)
    sys.argv = [FAB, *arguments]
    os.environ.clear()
    os.environ.update(environment)
    if not Path(__file__).parents[2].samefile("."):
        os.environ.pop("FAULTLINE_RESULT_COPIES", None)  # an old version has its own result types
    client.send(b"%d" % os.getpid())
    code = 0
    try:
        program.run()
    except SystemExit as error:
        code = error.code or 0
    atexit._run_exitfuncs()
    sys.stdout.flush()
    client.send(b"%d" % code)


if __name__ == "__main__":
    serve()
