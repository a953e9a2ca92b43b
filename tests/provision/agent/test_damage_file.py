"""Which file the agent damages and how, and that it stays inside the data directory."""

import json
import os
import subprocess
from random import Random

import pytest

from faultline_common.protocol.messages import encode
from provision.agent.faults import damage_file
from provision.agent.faults.damage_file import DamageFile
from provision.agent.faults.engine import EndFaults
from provision.agent.faults.program_faults import Stop
from provision.agent.programs import supervisord
from tests.provision.agent.supervised import supervising
from tests.provision.agent.test_engine import AGENT, FakeHost
from tests.runner.machine import require_root
from tests.support.netns import CHECKOUT, poll

CONTENT = bytes(range(200))
NOBODY = 65534
#: A program that takes a snapshot when it stops. While the file `hold` exists, it cannot finish.
SCRIPT = """
trap 'touch stopping; while [ -e hold ]; do sleep 0.02; done; echo saved >snapshot; exit' TERM
touch started
while :; do sleep 0.02; done
"""


class Host(FakeHost):
    """As on a host with a dedicated disk, `programs` is a symlink."""

    def __init__(self, folder):
        super().__init__(folder)
        self.data = folder / "programs/t"
        (folder / "disk/programs/t").mkdir(parents=True)
        (folder / "programs").symlink_to("disk/programs")
        self.outside = folder / "outside/log"
        self.outside.parent.mkdir()
        self.outside.write_bytes(CONTENT)

    def write(self, name):
        path = self.data / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(CONTENT)
        return path

    def damage(self, pattern="*.log", seed=5, seconds=600, **options):
        traits = ["damages-data", "restarts", "keeps-down"]
        stop = self.request(fault=Stop(program="t"), traits=traits, seconds=seconds)
        options = {"stop": stop} | options
        return DamageFile(directory="programs/t", pattern=pattern, seed=seed, **options)

    def candidates(self, pattern):
        previews = (self.run(self.damage(pattern, seed, stop=None)) for seed in range(50))
        return {preview["file"] for preview in previews}

    def pid(self):
        return supervisord.info(str(self.folder), "t")["pid"]


@pytest.fixture
def host(tmp_path):
    return Host(tmp_path)


@pytest.fixture
def supervised(host):
    (host.folder / "t.sh").write_text(SCRIPT)
    program = (
        f"[program:t]\ncommand = sh {host.folder}/t.sh\ndirectory = {host.data}\nstartsecs = 0"
    )
    with supervising(host.folder, program):
        poll((host.data / "started").exists)
        yield host
        host.run(EndFaults())


def test_exactly_the_reported_bit_is_flipped_and_the_same_seed_flips_it_back(supervised):
    path = supervised.write("a/b.log")
    modified_at = path.stat().st_mtime_ns
    preview = supervised.call(supervised.damage(stop=None))
    assert path.read_bytes() == CONTENT

    damage = supervised.call(supervised.damage())
    expected = bytearray(CONTENT)
    expected[damage["offset"]] ^= 1 << damage["bit"]
    assert path.read_bytes() == expected
    assert (damage["file"], damage["size"]) == ("a/b.log", len(CONTENT))
    assert damage["old_byte"] == CONTENT[damage["offset"]]
    assert damage["new_byte"] == expected[damage["offset"]]
    assert damage == preview == supervised.history()[0]["damage"]
    assert path.stat().st_mtime_ns == modified_at

    supervised.call(supervised.damage())
    assert path.read_bytes() == CONTENT


def test_a_file_that_the_program_writes_as_it_stops_can_be_truncated(supervised):
    old_pid = supervised.pid()
    damage = supervised.call(supervised.damage("snapshot", truncate=True))
    assert damage["new_size"] < damage["size"] == len("saved\n")
    assert (supervised.data / "snapshot").read_text() == "saved\n"[: damage["new_size"]]
    assert supervised.pid() not in (0, old_pid)
    assert not supervised.list()


def test_if_no_file_matches_the_error_lists_the_files_and_the_program_runs_again(supervised):
    error = supervised.call(supervised.damage("*.wal"), code=1)
    assert "'*.wal'" in error
    assert "'snapshot'" in error
    assert supervised.pid()


def test_the_program_starts_again_if_the_agent_dies(supervised):
    old_pid = supervised.pid()
    (supervised.data / "hold").touch()
    with subprocess.Popen(
        [*AGENT, supervised.folder], cwd=CHECKOUT, stdin=subprocess.PIPE
    ) as agent:
        agent.stdin.write(json.dumps(encode(supervised.damage(seconds=1))).encode())
        agent.stdin.close()
        poll((supervised.data / "stopping").exists)
        agent.kill()
    (supervised.data / "hold").unlink()
    poll(lambda: supervised.pid() not in (0, old_pid) and not supervised.list())


def test_a_program_that_another_fault_keeps_down_stays_down(supervised):
    stop = {"id": "stop-t-1", "kind": "stop", "traits": ["keeps-down"]}
    supervised.call(supervised.request(fault=Stop(program="t"), **stop))
    supervised.call(supervised.damage("snapshot"))
    assert not supervised.pid()


def test_nothing_is_stopped_while_the_host_is_off(supervised):
    old_pid = supervised.pid()
    supervised.call(supervised.request(id="disk-1", kind="disk", traits=["powers-off"]))
    assert "`fab power-on" in supervised.call(supervised.damage(), code=1)
    assert supervised.pid() == old_pid


@pytest.mark.parametrize("truncate", [False, True])
def test_a_read_only_file_is_damaged_and_keeps_its_mode(supervised, truncate):
    path = supervised.write("a.log")
    path.chmod(0o400)
    if os.geteuid() == 0:  # root could write to it anyway
        for owned in (supervised.data, path):
            os.chown(owned, NOBODY, NOBODY)

    supervised.call(supervised.damage(truncate=truncate))
    assert path.read_bytes() != CONTENT
    assert path.stat().st_mode & 0o777 == 0o400


PREALLOCATIONS = {
    "hole": lambda file, size: file.truncate(size),
    "fallocate": lambda file, size: os.posix_fallocate(file.fileno(), 0, size),
    "zeros": lambda file, size: file.write(bytes(size)),
}


@pytest.mark.parametrize("method", PREALLOCATIONS)
@pytest.mark.parametrize(("truncate", "key"), [(False, "offset"), (True, "new_size")])
def test_every_byte_of_the_records_can_be_hit_but_no_padding(host, method, truncate, key):
    record = b"a\0\0b"
    record_offsets = set()
    with (host.data / "a.log").open("wb") as file:
        PREALLOCATIONS[method](file, 1_000_000)
        for start in (0, 4096, 700_000):
            file.seek(start)
            file.write(record)
            record_offsets.update(range(start, start + len(record)))

    requests = (host.damage(seed=seed, stop=None, truncate=truncate) for seed in range(100))
    assert {host.run(request)[key] for request in requests} == record_offsets


def test_a_file_with_more_data_is_chosen_more_often(host):
    (host.data / "log").write_bytes(b"record" * 1000)
    (host.data / "vote").write_bytes(b"h2" * 30 + bytes(1_000_000))
    chosen = [host.run(host.damage("*", seed, stop=None))["file"] for seed in range(100)]
    assert 0 < chosen.count("vote") < 25


def test_a_pattern_matches_the_end_of_a_path(host):
    for name in ("log", "a/log", "a/blog", "b/a/log", "b/1.blk"):
        host.write(name)
    assert host.candidates("log") == {"log", "a/log", "b/a/log"}
    assert host.candidates("a/log") == {"a/log", "b/a/log"}
    assert host.candidates("b/*") == {"b/a/log", "b/1.blk"}


def test_links_special_files_and_code_are_never_chosen(host):
    host.write("data")
    (host.data / "file-link").symlink_to(host.outside)
    (host.data / "directory-link").symlink_to(host.outside.parent)
    (host.data / "hard-link").hardlink_to(host.outside)
    os.mkfifo(host.data / "fifo")
    (host.data / "empty").touch()
    (host.data / "preallocated").write_bytes(bytes(1000))
    for name in ("__pycache__/server.pyc", ".sample/text", "log.damaged", "logs.damaged-1/log"):
        host.write(name)
    os.utime(host.write("server.py"), (12345, 12345))  # as prepare.py unpacks it
    assert host.candidates("*") == {"data"}

    for pattern in ("../*", str(host.outside), "directory-link/log"):
        assert "No data file" in host.call(host.damage(pattern, stop=None), code=1)


@pytest.mark.parametrize("replacement", ["symlink", "hard link", "fifo", "directory symlink"])
def test_a_file_that_is_replaced_after_it_was_chosen_is_left_alone(
    supervised, monkeypatch, replacement
):
    path = supervised.write("a/log")

    class ReplacingRandom(Random):
        def choices(self, paths, weights):
            path.unlink()
            if replacement == "symlink":
                path.symlink_to(supervised.outside)
            elif replacement == "hard link":
                path.hardlink_to(supervised.outside)
            elif replacement == "fifo":
                os.mkfifo(path)
            else:
                path.parent.rmdir()
                path.parent.symlink_to(supervised.outside.parent)
            return super().choices(paths, weights)

    monkeypatch.setattr(damage_file, "Random", ReplacingRandom)
    with pytest.raises(OSError, match="'a/log'"):
        supervised.run(supervised.damage("a/log"))
    assert supervised.outside.read_bytes() == CONTENT
    assert supervised.pid()


def test_only_the_files_of_the_directorys_owner_are_chosen(host):
    require_root()
    host.write("belongs-to-root").chmod(0o666)
    for path in (host.data, host.write("data")):
        os.chown(path, NOBODY, NOBODY)
    assert host.candidates("*") == {"data"}
