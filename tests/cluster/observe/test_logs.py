"""`fab logs` merges the logs of hosts whose clocks and time zones differ."""

from __future__ import annotations

import time
from pathlib import Path

import pytest

from faultline.cluster.faults import past_faults
from faultline.cluster.observe import logs
from faultline.cluster.runs.log_lines import split_time
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.result import Listener
from provision.agent import history
from provision.agent.clock import ReadClock
from provision.agent.programs.capture import stamped
from provision.connect import agent, hosts
from provision.connect.contract import ConnectionFailed
from provision.connect.local_connectors import LoopbackConnector
from provision.inventory.inventory_file import load
from provision.inventory.schema import Inventory
from tests.provision.connect.sample_requests import install_agent
from wc.backends.redis.start import say

START = 1.8e9  # 08:00 UTC


class Remote(LoopbackConnector):
    """h2 is five hours east of UTC, and its clock is an hour ahead. h3 is unreachable."""

    is_local = False

    def enter(self) -> list[str]:
        if self.host.name == "h3":
            raise ConnectionFailed("h3: no route")
        return ["env", "TZ=UTC-5" if self.host.name == "h2" else "TZ=UTC"]

    def run(self, command, **options):
        if self.host.name == "h2":
            command = command.replace("date +%s", "date -d '1 hour' +%s")
        return super().run(command, **options)


@pytest.fixture
def inventory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    (path := tmp_path / "inventory.toml").write_text('[cluster]\nname = "logs"\n')
    monkeypatch.setattr(hosts, "connect", lambda _, host: Remote(host))
    call = agent.call

    def call_with_clock_ahead(connector, folder, request, **options):
        reply = call(connector, folder, request, **options)
        is_ahead = isinstance(request, ReadClock) and connector.host.name == "h2"
        return reply + 3600 if is_ahead else reply

    monkeypatch.setattr(agent, "call", call_with_clock_ahead)
    for host in ("h1", "h2"):
        install_agent(tmp_path / host)
    files = {
        "h1/log/node.log.1": f"{stamped(START, 'one')}\n",
        "h1/log/node.log": "7:M 15 Jan 2027 08:20:00.000 * three\n\x1b[0m\n",
        "h2/log/node.log": f"2027-01-15 14:10:00,000 two\n{stamped(START + 5400, 'four')}\n",
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    monkeypatch.setattr(Inventory, "cluster_folder", lambda *_: str(tmp_path))
    return load(path)


def test_lines_are_merged_on_our_clock_and_an_unreachable_host_is_named(inventory):
    result = logs.of_program(inventory, inventory.hosts, "node", 100, listener := Listener())
    assert result.answer["hosts"] == ["h1", "h2", "h1", "h1", "h2"]
    assert result.answer["times"] == pytest.approx(
        [START + 60 * minutes for minutes in (0, 10, 20, 20, 30)], rel=0, abs=60
    )
    assert result.answer["lines"][:2] == ["one", "2027-01-15 14:10:00,000 two"]
    texts = list(result.text)
    assert texts[0] == time.strftime("%b %d %H:%M:%S.000  h1-node  one", time.localtime(START))
    assert texts[3].endswith("  h1-node  \x1b[0m")
    assert list(result.answer["unreachable"]) == ["h3"]
    assert "no route" in result.failed
    assert listener.warnings == [result.failed]


def test_following_shows_new_lines_from_every_reachable_host(inventory):
    shown, deadline = [], time.monotonic() + 120

    class Reader(Listener):
        def show(self, result):
            assert time.monotonic() < deadline
            for text in result.text:
                shown.append(text.split()[-1])
                if shown[-1] == "four":
                    with Path(inventory.folder(inventory.hosts[0]), "log/node.log").open(
                        "a"
                    ) as log:
                        log.write(f"{stamped(START + 9000, 'five')}\n")
            if "five" in shown:
                raise KeyboardInterrupt

    assert "h3" in logs.follow(inventory, inventory.hosts, "node", 100, Reader()).failed
    assert {"two", "three", "four", "five"} <= set(shown)


def test_faults_and_exits_are_on_the_same_clock_as_the_logs(inventory):
    host, theirs = inventory.hosts[1], (ours := time.time()) + 3600
    (folder := Path(inventory.folder(host), "run")).mkdir()
    vanished = {"reason": "its rules were removed", "until": theirs + 200}
    for name, at in (("too early", theirs - 1800), ("recent", theirs)):
        fault = {"id": name, "fault": "partition", "traits": [], "began": at, "ended": at + 100}
        history.add(folder.parent, fault | ({"vanished": vanished} if name == "recent" else {}))
        history.add(folder.parent, {"process": "node", "at": at, "text": name}, "exits")
    place = Remote(host), folder.parent, ours - 600
    (fault,), ((ended,), _) = past_faults.checked_history(*place), past_faults.exits(*place)
    times = fault["began"], fault["ended"], fault["vanished"]["until"], ended["at"]
    assert times == pytest.approx((ours, ours + 100, ours + 200, ours), rel=0, abs=40)


@pytest.mark.parametrize("step", [-3600, -30, -2, 2, 30, 3600])
def test_lines_that_a_program_stamped_with_a_skewed_clock_get_their_real_times(inventory, step):
    host, began = inventory.hosts[0], int(time.time()) - 7200
    (folder := Path(inventory.folder(host), "run")).mkdir()
    skew = {"id": "skew-1", "target": "skew-1", "began": began, "ended": began + 20}
    history.add(folder.parent, skew | {"clock_step": step})

    real_times = [began + second + 0.5 for second in range(-3610, 3630)]
    stamps = [at + step if began < at < began + 20 else at for at in real_times]
    (folder.parent / "log/redis.log").write_text("".join(f"{at} hello\n" for at in stamps))
    result = logs.of_program(inventory, [host], "redis", len(stamps), Listener())
    assert result.answer["times"] == real_times


def test_the_programs_are_named_if_there_are_several_to_choose_from(tmp_path):
    programs = "".join(f'[[programs]]\nname = "{name}"\ncommand = "true"\n' for name in ("a", "b"))
    (path := tmp_path / "inventory.toml").write_text(
        f'[cluster]\nname = "logs"\ncounting = false\n{programs}'
    )
    with pytest.raises(UsageError, match="The logs include a, b and supervisord"):
        logs.only_program(load(path))


def test_a_line_from_the_redis_launcher_has_the_time_at_which_it_was_written(capsys):
    before = time.time()
    say("starting as the primary")
    line = split_time(capsys.readouterr().out)
    assert before - 0.001 <= line.at <= time.time()
    assert line.text == "starting as the primary\n"
