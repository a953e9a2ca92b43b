"""The search's hosts and processes have the identities that they would have on a real cluster."""

from __future__ import annotations

import re

import pytest

from tests.course.grader.planted import WRITE, Planted, plant
from tests.course.grader.test_search import ID, details, search, story  # noqa: F401 - a fixture

pytestmark = [pytest.mark.cluster, pytest.mark.needs("bubblewrap")]

#: The first worker is killed after it has written to one server, and the second takes over.
TAKEOVER = "h1:add:a,h1w1,h1w1,h1w1:kill"
CHECK_IDENTITY = """
import platform, socket, uuid

DRIVER_PID = os.getpid()

class Key(str):
    def __hash__(self):
        return hash(str(self))

def checked_host_name(address):
    name = "h" + address[-1]
    assert socket.gethostname() == os.uname().nodename == platform.node() == name
    assert socket.getfqdn() == name
    assert socket.gethostbyname(name) == socket.getaddrinfo(name, 6379)[0][4][0] == address
    assert uuid.uuid1().node == uuid.getnode() == 0x0242C6120000 + int(address[-1])
    assert connect(name).ping()

    assert os.getppid() == DRIVER_PID != os.getpid() == threading.get_native_id()
    assert hash(("a", 1)) == hash(("a", 1)) and hash(7) == 7
    assert Key("a") in {"a"}
    assert isinstance({1}, set) and set.union({1}, {2}) == set([1, 2]) and repr(set([1])) == "{1}"
    assert list(set(range(200))) == list(range(200))
    return name

SLOTS ="""


def test_each_host_has_its_own_name_and_addresses(search):  # noqa: F811
    edits = [("\nSLOTS =", CHECK_IDENTITY), (ID, "checked_host_name(self.ips[0]) + path")]
    graded = search(edits, replay="h1:add:a,h2:add:a")
    assert graded.verdict.cause.startswith("This schedule passes"), details(graded)


def test_the_workers_in_lab_5_have_different_hash_seeds(search):  # noqa: F811
    graded = search([(ID, "hash((self.ips[0], path))")], replay=TAKEOVER)
    assert graded.verdict.result == "wrong", details(graded)
    file_ids = set(re.findall(r"HSET slots (-?\d+)", story(graded)))
    assert len(file_ids) == 2
    assert file_ids == set(re.findall(r"gets (-?\d+) from hash\(", story(graded)))


def test_the_workers_in_lab_5_see_a_set_of_words_in_different_orders(search):  # noqa: F811
    graded = search([(ID, "list(set(counts))[0]")], replay=TAKEOVER.replace(":a,", ":big,"))
    assert graded.verdict.result == "wrong", details(graded)
    assert "reads a set, whose order differs" in story(graded)


def test_the_workers_in_lab_2_share_the_hash_seed_of_their_client(search, tmp_path):  # noqa: F811
    # A worker counts nothing unless it gets the hash that the client stored.
    remember = ("mrds.py", "self.files = []", "self.files = []; self.rds.set('hash', hash('a'))")
    keep = ("mrds.py", "self.rds.flushall()", "pass")
    count = "if int(rds.rds.get('hash')) == hash('a') else {})"
    edit = ("worker.py", WRITE, f"{WRITE.removesuffix(')')} {count}")
    folder = plant(Planted("search", "", edits=(remember, keep, edit)), tmp_path / "lab2")
    graded = search(folder, replay="h1w1")
    assert graded.verdict.cause.startswith("This schedule passes"), details(graded)
