"""Starting programs through a real supervisord."""

from provision.agent.programs import lifecycle, supervisord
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
