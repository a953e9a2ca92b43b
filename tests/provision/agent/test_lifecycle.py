"""Starting programs through a real supervisord."""

import socket

from provision.agent.faults.engine import EndFaults, StartFault
from provision.agent.faults.program_faults import Stop
from provision.agent.programs import lifecycle, supervisord
from provision.agent.traits import Trait
from tests.provision.agent.supervised import supervising
from tests.support.netns import poll

#: supervisord puts a program that it cannot spawn into BACKOFF, and waits longer each time.
PROGRAM = "[program:app]\ncommand = {folder}/app\nstartretries = 1000\n"


def test_a_program_in_a_crash_loop_starts_without_waiting_for_its_next_attempt(tmp_path):
    folder = str(tmp_path)
    with supervising(tmp_path, PROGRAM.format(folder=folder)):
        poll(lambda: supervisord.info(folder, "app")["statename"] == "BACKOFF")
        (tmp_path / "app.new").write_text("#!/bin/sh\nexec sleep 9000\n")
        (tmp_path / "app.new").chmod(0o755)
        (tmp_path / "app.new").rename(tmp_path / "app")
        lifecycle.start(folder, ["app"])
        assert supervisord.info(folder, "app")["pid"]


def test_healing_only_waits_until_a_program_passes_its_check(tmp_path):
    folder = str(tmp_path)
    program = "[program:app]\ncommand = sleep 9000\nstartsecs = 9000\n"
    with supervising(tmp_path, program), socket.create_server(("127.0.0.1", 0)) as server:
        poll(lambda: supervisord.info(folder, "app")["pid"])
        StartFault(
            id="stop-app-1a2b3c",
            kind="stop",
            traits=[Trait.KEEPS_DOWN],
            target="app",
            text="stopped",
            fault=Stop(program="app"),
            seconds=600,
        ).run(folder)

        check = f"tcp:127.0.0.1:{server.getsockname()[1]}"
        EndFaults(checks={folder: {"app": check}}).run(folder)

        assert supervisord.info(folder, "app")["statename"] == "STARTING"
