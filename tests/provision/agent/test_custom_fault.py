"""How the agent runs the commands of a custom fault. Files hold each command until it may go on."""

import json
import os
import shutil
import subprocess
from contextlib import contextmanager

import pytest

from cgroups import processes
from faultline_common.files.file_locks import try_lock
from faultline_common.protocol.messages import encode
from provision.agent.faults.custom_fault import CustomFault
from provision.agent.faults.engine import UNFINISHED, EndFaults, StartFault
from provision.agent.programs import lifecycle, short_commands, supervisord
from provision.agent.programs.terminate import TerminateAll
from provision.agent.shutdown import HealEverything
from tests.provision.agent.supervised import supervising
from tests.provision.agent.test_engine import AGENT, FakeHost
from tests.support.netns import CHECKOUT, poll

AWAIT_GO = "touch waiting; until [ -e go ]; do sleep 0.02; done"


class Host(FakeHost):
    """Each command of a custom fault ends by adding its name to the file `steps`."""

    def custom(self, inject=":", heal=":", seconds=600, name="leave", number=1, **changes):
        def command(script, step):
            return ["sh", "-ec", f"cd {self.folder}; {script}; echo {step} >>steps"]

        settings = {"seconds": 600, "stops_program": False, "keeps_down": False}
        if "limit" in changes:
            settings["seconds"] = changes.pop("limit")
        fault = CustomFault(
            name=name,
            program="t",
            check_command=["true"],
            files={},
            inject_command=command(inject, "inject"),
            heal_command=command(heal, "heal") if heal else [],
            **settings | changes,
        )
        return StartFault(
            id=f"{name}-t-{number}",
            kind=name,
            traits=["custom", "keeps-down"] if fault.keeps_down else ["custom"],
            target="t",
            text="hit",
            fault=fault,
            seconds=seconds,
        )

    @contextmanager
    def held(self, request):
        """Send a request in the background, and yield its agent once a command is waiting."""
        with subprocess.Popen(
            [*AGENT, self.folder], cwd=CHECKOUT, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL
        ) as agent:
            agent.stdin.write(json.dumps(encode(request)).encode())
            agent.stdin.close()
            try:
                poll((self.folder / "waiting").exists)
                yield agent
            finally:
                (self.folder / "go").touch()

    def steps(self):
        file = self.folder / "steps"
        return file.read_text().split() if file.exists() else []

    def is_running(self, pid_file):
        return processes.look(int((self.folder / pid_file).read_text())).is_alive

    def state(self):
        return supervisord.info(str(self.folder), "t")["statename"]


@pytest.fixture
def host(tmp_path):
    host = Host(tmp_path)
    yield host
    host.run(EndFaults(force=True, command_seconds=1))


@pytest.fixture
def supervised(host):
    with supervising(host.folder, "[program:t]\ncommand = sleep 600\nstartsecs = 0\n"):
        poll(lambda: host.state() == "RUNNING")
        yield host


def test_the_deadline_does_not_heal_a_fault_until_its_injection_has_finished(host):
    with host.held(host.custom(inject=AWAIT_GO, seconds=0.01)):
        poll(lambda: host.records.all()[0].has_expired)
        assert host.history()[0]["error"] == UNFINISHED

    poll(lambda: not host.list())
    assert host.steps() == ["inject", "heal"]
    assert "error" not in host.history()[0]


def test_a_running_command_does_not_hold_up_other_faults(host):
    with host.held(host.custom(inject=AWAIT_GO)):
        descriptor = os.open(host.records.folder, os.O_RDONLY)
        is_free = try_lock(descriptor)
        os.close(descriptor)
    assert is_free


@pytest.mark.parametrize(
    ("inject", "limit", "expected"),
    [("echo no quorum; exit 3", 600, "exit code 3: no quorum"), ("sleep 600", 1, "timed out")],
)
def test_a_failed_injection_is_reported_and_logged(host, inject, limit, expected):
    assert expected in host.call(host.custom(inject, heal="", limit=limit, seconds=0), code=1)
    assert expected in host.history()[0]["error"]
    assert not host.list()


def test_a_failed_injection_stays_active_until_it_can_be_undone(host):
    message = host.call(host.custom("exit 3", heal="test -e ok"), code=1)
    assert "could not be undone" in message
    assert "fab heal --only leave-t-1" in message

    (host.folder / "ok").touch()
    assert host.heal() == ["leave-t-1"]
    assert "exit code 3" in host.history()[0]["error"]


def test_a_failed_heal_is_reported_until_a_retry_succeeds(host):
    host.call(host.custom(heal="echo no quorum; test -e ok", seconds=0.01))
    poll(lambda: "no quorum" in host.list()[0].heal_error)
    assert "no quorum" in host.history()[0]["heal_error"]
    assert "no quorum" in host.call(EndFaults(), code=1)

    (host.folder / "ok").touch()
    poll(lambda: not host.list())
    assert "heal_error" not in host.history()[0]


def test_force_abandons_a_fault_whose_heal_hangs(host):
    host.call(host.custom(heal=f"echo $$ >>pid; {AWAIT_GO}", seconds=0.01))
    poll((host.folder / "waiting").exists)
    (host.folder / "pid").rename(host.folder / "first")

    ending = host.run(EndFaults(force=True, command_seconds=0.2))
    assert (ending.ended, ending.left) == ([], [])
    assert "timed out" in ending.abandoned[0].heal_error
    assert "timed out" in host.history()[0]["heal_error"]
    assert not host.is_running("first")


def test_an_injection_that_outlives_its_agent_is_killed_before_the_heal(host):
    heal = "touch go; sleep 0.2"  # time for the injection to finish, if it were still running
    with host.held(host.custom(inject=AWAIT_GO, heal=heal)) as agent:
        agent.kill()
        assert host.heal() == ["leave-t-1"]

    assert host.steps() == ["heal"]
    assert host.history()[0]["error"] == UNFINISHED


#: Starts a daemon that has nothing in common with the command, not even a variable.
START_DAEMON = "env -i -C / setsid sleep 600 & echo $! >pid"


def test_background_processes_last_until_the_heal_has_run(host):
    host.call(host.custom(START_DAEMON, heal="kill -0 $(cat pid)"))
    host.call(host.custom("sleep 600 & echo $! >other", name="other"))
    assert host.is_running("pid")

    host.run(EndFaults(ids=["leave-t-1"]))
    assert not host.is_running("pid")
    assert host.is_running("other")


def test_background_processes_are_killed_at_the_deadline(host):
    host.call(host.custom(START_DAEMON, seconds=0.01))
    poll(lambda: not host.list())
    assert not host.is_running("pid")
    assert not list(host.records.folder.glob("*.reaper"))


def test_background_processes_are_killed_with_the_hosts_other_processes(host):
    host.call(host.custom(START_DAEMON))
    host.run(TerminateAll(users=[], now=True))
    assert not host.is_running("pid")


def test_background_processes_are_killed_if_their_records_are_deleted(host):
    host.call(host.custom(START_DAEMON))
    shutil.rmtree(host.records.folder)
    poll(lambda: not host.is_running("pid"))


def test_a_failed_heal_leaves_no_processes_behind(host):
    host.call(host.custom(heal=f"{START_DAEMON}; exit 1"))
    host.call(EndFaults(), code=1)
    assert not host.is_running("pid")


def test_a_background_process_can_keep_printing(host):
    host.call(host.custom(f"({AWAIT_GO}; seq 100000; touch printed) & :"))
    (host.folder / "go").touch()
    poll((host.folder / "printed").exists)


def test_writing_to_dev_stderr_does_not_erase_earlier_output(host):
    script = "seq 100000; echo cause >/dev/stderr; echo giving up >/dev/stdout; exit 1"
    expected = "100000\ncause\ngiving up"
    assert expected in host.call(host.custom(script), code=1)
    assert expected in short_commands.run(["sh", "-c", script], 600).output  # as for `ready`


def test_an_active_fault_is_healed_before_it_is_injected_again(host):
    host.call(host.custom())
    host.call(host.custom(number=2))
    assert host.steps() == ["inject", "heal", "inject"]
    assert [fault.id for fault in host.list()] == ["leave-t-2"]


def test_a_built_in_fault_with_the_same_name_is_a_different_fault(host):
    host.call(host.custom(name="x", number=2))
    host.inject()
    assert len(host.list()) == 2

    ending = host.run(EndFaults(kinds=["x"]))
    assert [fault.id for fault in ending.left] == ["x-t-2"]


def test_built_in_faults_are_healed_first(host):
    host.call(host.custom(heal="test ! -e broken"))
    host.inject()
    assert len(host.heal()) == 2


def test_a_fault_that_outlasts_a_reboot_waits_for_the_user_to_heal_it(host):
    host.call(host.custom())
    host.reboot()
    host.inject()
    assert host.stale() == ["leave-t-1"]

    host.heal()
    assert host.steps() == ["inject", "heal"]


@pytest.mark.parametrize("keeps_down", [False, True])
def test_nothing_starts_a_program_that_the_fault_has_stopped(supervised, keeps_down):
    host = supervised
    with host.held(host.custom(AWAIT_GO, stops_program=True, keeps_down=keeps_down)):
        host.run(lifecycle.StartPrograms(names=["t"]))
        assert host.state() == "STOPPED"
    assert (host.state() == "STOPPED") == keeps_down

    assert host.heal() == ["leave-t-1"]
    poll(lambda: host.state() == "RUNNING")


def test_a_program_stays_down_past_the_deadline_until_its_fault_is_abandoned(supervised):
    host = supervised
    host.call(host.custom(heal="false", seconds=0.01, stops_program=True, keeps_down=True))
    poll(lambda: host.list()[0].heal_error)
    lifecycle.start(str(host.folder), ["t"])
    assert host.state() == "STOPPED"

    host.run(EndFaults(force=True, command_seconds=60))
    poll(lambda: host.state() == "RUNNING")


def test_a_fault_of_the_previous_release_is_healed_before_a_migration(host):
    host.call(host.custom())
    (record,) = host.records.all()
    host.records.write(record._replace(effect=record.effect | {"action": "CustomFault"}))

    host.call(HealEverything())
    assert host.steps() == ["inject", "heal"]
    assert host.records.all() == []
