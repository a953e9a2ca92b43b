"""Streams on three hosts with a Redis, a driver and a worker each."""

from __future__ import annotations

import json
import random
import signal
import time
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from itertools import chain, count, cycle, islice
from pathlib import Path
from typing import Any

import pytest

from tests.wc.support.cluster import Cluster, eventually, kill
from wc.backends.redis.keys import JobKeys
from wc.core.files import json_lines
from wc.jobs.manifests.schedule import Schedule
from wc.jobs.stream import Stream
from wc.replication.bases.compaction import compact
from wc.replication.bases.delta_archive import Archive
from wc.stream import recorder
from wc.stream.arrivals import NAME

pytestmark = pytest.mark.cluster

HOSTS = 3
#: Until the first input is due, seconds.
SHORT_POLL_SECONDS = 1.0


@pytest.fixture(scope="module")
def running(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("streams")) as cluster:
        cluster.start()
        yield cluster


@pytest.fixture
def files(tmp_path: Path) -> list[Path]:
    """Ten files, each with a word of its own and one that all have."""
    (tmp_path / "in").mkdir()
    found = [tmp_path / f"in/{number}.txt" for number in range(10)]
    for number, path in enumerate(found):
        path.write_text(f"all w{number}\n" * (number + 1))
    return found


def start(cluster: Cluster, name: str, pattern: object, stream: Stream, **options: Any) -> None:
    begins = time.time() + SHORT_POLL_SECONDS
    schedule = {**{n: getattr(stream.schedule, n) for n in Schedule.__struct_fields__}}
    soon = Schedule(**schedule | {"begins": begins})
    given = {n: getattr(stream, n) for n in Stream.__struct_fields__} | {"schedule": soon}
    cluster.submit(name, str(pattern), batch=8, stream=Stream(**given), **options)


def expected(files: list[Path], inputs: int) -> Counter[str]:
    """The words of so many inputs: hosts take the files in turn, each sends its own in a loop."""
    times: Counter[Path] = Counter()
    for number in range(inputs):
        mine = files[number % HOSTS :: HOSTS]
        times[mine[number // HOSTS % len(mine)]] += 1
    return words_of(times)


def words_of(times: Mapping[Path, int]) -> Counter[str]:
    """The words of files that each count so many times."""
    counts: Counter[str] = Counter()
    for path, number in times.items():
        words = Counter(path.read_text().split())
        counts.update({word: number * count for word, count in words.items()})
    return counts


def ended(cluster: Cluster, name: str) -> list[dict[str, int]]:
    """The counts of every replica, once all have published; and nobody had to give up a split."""
    assert not any(outcome["dead"] for outcome in cluster.wait(name))
    return eventually(lambda: _equal(cluster.counts(name)), "all replicas publish the same")


def _equal(found: list[dict[str, int]]) -> list[dict[str, int]]:
    return found if found[0] and all(counts == found[0] for counts in found) else []


def rows(cluster: Cluster, name: str) -> list[dict[str, Any]]:
    """The last line that each host has recorded, if there is one yet."""
    found = [node.folder / "jobs" / name / recorder.NAME for node in cluster.nodes]
    texts = [path.read_text().rpartition("\n")[0] for path in found if path.exists()]
    return [json.loads(text.splitlines()[-1]) for text in texts if text]  # one may be being written


def windows(cluster: Cluster, name: str) -> list[list[dict[str, Any]]]:
    """The windows that each replica has."""
    return [list(cluster.ask(n, "windows", "--job", name)["windows"]) for n in cluster.nodes]


def committed(cluster: Cluster, name: str) -> int:
    return sum(row["committed"] for row in rows(cluster, name))


@contextmanager
def standing_still(cluster: Cluster) -> Iterator[None]:
    """No worker does anything: what is in flight stays there, on however fast a machine."""
    workers = [node.processes[1] for node in cluster.nodes]
    for worker in workers:
        worker.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        for worker in workers:
            worker.send_signal(signal.SIGCONT)


def test_every_input_counts_once_whoever_dies(cluster: Cluster, files: list[Path]) -> None:
    """Given a stream in its middle. If a worker, a driver and a Redis are killed, which come back,
    expect each input to count once, as often as it was due."""
    cluster.start()
    start(cluster, "deaths", files[0].parent / "*.txt", Stream(Schedule(0, 3, 100, loop=True)))
    eventually(lambda: committed(cluster, "deaths"), "the stream runs")
    h1, h2, h3 = cluster.nodes
    kill(h1.processes[1])
    cluster.spawn(h1, "worker", "--index", "1")
    kill(h2.processes[0])
    cluster.spawn(h2, "driver")
    h3.kill_redis()
    h3.start_redis()
    assert ended(cluster, "deaths") == [expected(files, 300)] * HOSTS


def test_what_there_is_no_room_for_is_dropped_and_listed(
    running: Cluster, files: list[Path]
) -> None:
    """Given more than may be in flight. Expect the rest to be dropped, named, and not counted; and
    nothing else to be missing."""
    stream = Stream(Schedule(0, 1, 3000, loop=True), policy="shed", most_inputs=60, window=0.5)
    with standing_still(running):
        start(running, "shed", files[0].parent / "*.txt", stream)
        eventually(lambda: any(row["shed"] for row in rows(running, "shed")), "some are dropped")
    (found, *_) = ended(running, "shed")
    dropped = [running.ask(node, "dropped", "--job", "shed")["dropped"] for node in running.nodes]
    lost = words_of({Path(path): times for one in dropped for path, _, times in one})
    assert lost
    assert Counter(found) + lost == expected(files, 3000)
    last = rows(running, "shed")
    assert sum(row["shed"] + row["committed"] for row in last) == 3000
    outcomes = running.wait("shed")
    assert sum(outcome["shed"] for outcome in outcomes) == sum(row["shed"] for row in last)
    assert not all(outcome["complete"] for outcome in outcomes)
    for found_on in windows(running, "shed"):
        assert sum(window["missing"] for window in found_on) == sum(row["shed"] for row in last)
    # If it is compacted, expect nothing that was dropped to be in the way, and the same counts
    with closing(running.replicas()) as replicas:
        spec, own = running.spec("shed"), replicas.by_name["h2"]
        archive = Archive(running.nodes[1].folder / "jobs" / "shed")
        compact(replicas, own, "shed", spec.origins, archive, drops_when_full=True)
        for origin in own.job("shed").status(spec.origins).origins.values():
            assert origin.through == origin.total
    assert ended(running, "shed")[0] == found


def test_a_stream_that_waits_loses_nothing(running: Cluster, files: list[Path]) -> None:
    """Given hosts that do not know each other's files. Expect windows of all."""
    stream = Stream(Schedule(0, 1, 3000, loop=True), most_inputs=60, window=0.5)
    with standing_still(running):
        start(running, "blocked", files[0].parent / "*.txt", stream, shared=False)
        eventually(lambda: any(row["waited"] for row in rows(running, "blocked")), "it waits")
    assert ended(running, "blocked") == [expected(files, 3000)] * HOSTS
    for found in windows(running, "blocked"):
        assert sum(window["inputs"] for window in found) == 3000


def test_a_flood_does_not_fill_redis(cluster: Cluster, tmp_path: Path) -> None:
    """Given a Redis with little memory, and a stream whose counts would fill it several times, more
    than is counted in time. Expect injection to wait, nothing to be refused or lost, and that
    memory to suffice."""
    cluster.start()
    most = 16 << 20
    for node in cluster.nodes:
        cluster.client(node.name).config_set("maxmemory", most)
    files = [tmp_path / f"{number}.txt" for number in range(3)]
    chance = random.Random(7)
    for path in files:
        path.write_text(" ".join(f"{chance.randrange(60_000):x}" for _ in range(5_000)))
    stream = Stream(Schedule(0, 1, 900, loop=True), most_bytes=1 << 30)
    with standing_still(cluster):
        start(cluster, "flood", tmp_path / "*.txt", stream)

        def is_full() -> bool:
            return any("is using" in row["trouble"] for row in rows(cluster, "flood"))

        eventually(is_full, "it waits for memory")
    assert ended(cluster, "flood") == [expected(files, 900)] * HOSTS
    found = [
        json.loads(line)
        for node in cluster.nodes
        for line in (node.folder / "jobs/flood" / recorder.NAME).read_text().splitlines()
    ]
    assert max(row["redis"]["memory"] for row in found) < most


def test_a_stream_is_ended_early(running: Cluster, files: list[Path]) -> None:
    """Given a stream of ten minutes with windows. If it is ended, expect what was sent to count,
    the windows to be closed, and their files to be all there are."""
    stream = Stream(Schedule(0, 600, 50, loop=True), window=0.5)
    start(running, "early", files[0].parent / "*.txt", stream)
    eventually(lambda: committed(running, "early"), "the stream runs")

    eventually(lambda: len(windows(running, "early")[0]) >= HOSTS, "three windows")
    # Each host lacks one, as if it had been away when that was closed
    for number, node in enumerate(running.nodes):
        assert running.client(node.name).hdel(JobKeys("early").windows, str(number))
    for node in running.nodes:
        running.ask(node, "end-stream", "--job", "early")
    (found, *_) = ended(running, "early")
    sent = committed(running, "early")
    assert 0 < sent < 600 * 50
    for found_on in windows(running, "early"):
        assert sum(window["inputs"] for window in found_on) == sent
        words: Counter[str] = Counter()
        for window in found_on:
            words.update(dict(window["words"]))
        assert words == found
    out = running.folder / "recounted.json"
    again: Counter[str] = Counter()
    for node in running.nodes:
        running.ask(node, "recount", "--job", "early", "--origin", node.name, "--out", str(out))
        again.update(json.loads(out.read_text()))
    assert again == found


def test_a_stream_is_ended_while_an_origin_is_adopted(cluster: Cluster, files: list[Path]) -> None:
    """Given an origin that stands still, and an adopter that is ahead of it. If the stream is
    ended, on one host twice, expect all counts to be of files in the manifests."""
    cluster.start()
    start(cluster, "cut", files[0].parent / "*.txt", Stream(Schedule(0, 600, 30, loop=True)))
    eventually(lambda: committed(cluster, "cut"), "the stream runs")
    away, client = cluster.node("h3"), cluster.client("h1")
    for process in (*away.processes, away.server):
        process.send_signal(signal.SIGSTOP)
    eventually(lambda: client.hget("{cut}:manifest", "h3/high"), "h1 sends the splits of h3")
    away.processes[0].kill()  # its driver, which would catch up
    for node in cluster.nodes:
        cluster.ask(node, "end-stream", "--job", "cut")
    for process in (*away.processes[1:], away.server):
        process.send_signal(signal.SIGCONT)
    cluster.spawn(away, "driver")
    eventually(lambda: client.hget("{cut}:manifest", "h1/revision"), "h1 has cut its manifest")
    cluster.ask(cluster.node("h1"), "end-stream", "--job", "cut")
    sent = [outcome["files"] for outcome in cluster.wait("cut")]
    loops = (islice(cycle(files[n::HOSTS]), sent[n]) for n in range(HOSTS))
    assert cluster.counts("cut") == [words_of(Counter(chain(*loops)))] * HOSTS


def test_batches_of_tweets(running: Cluster, tmp_path: Path) -> None:
    """Given tweets with quoted newlines. Expect batches of seven to count as the file does."""
    tweets = [f'{n},"w{n % 5} ""a""\nb, c",x\n' for n in range(100)]
    (tmp_path / "tweets.csv").write_text("id,text,more\n" + "".join(tweets))
    whole = running.submit("whole", f"{tmp_path}/*.csv", tokenizer="tweets-csv")
    start(running, "batches", f"{tmp_path}/*.csv", Stream(Schedule(0, 0, 50)),
          tokenizer=whole.tokenizer, records=7)  # fmt: skip
    assert ended(running, "batches") == ended(running, "whole")
    assert committed(running, "batches") == 15


def test_the_windows_of_a_watched_folder(running: Cluster, tmp_path: Path) -> None:
    """Given windows of a folder in which files come one after the other. Expect windows while it is
    watched, whichever driver leads, and each file in one of them at the end."""
    names = [f"windows{number}" for number in range(3)]  # each has a leader by its name
    for name in names:
        (tmp_path / name).mkdir()
        stream = Stream(Schedule(0, 0, 1), watch=str(tmp_path / name), window=0.5)
        start(running, name, f"{tmp_path}/{name}/nothing*", stream, none_ok=True)

    def inputs(name: str) -> int:
        found = running.ask(running.nodes[2], "windows", "--job", name)["windows"]
        return sum(window["inputs"] for window in found)

    written = count(1)

    def has_windows() -> bool:
        number = next(written)
        for name in names:
            (tmp_path / name / f"{number}.txt").write_text("word")
        return all(map(inputs, names))

    eventually(has_windows, "each stream has a window while it runs")
    files = next(written) - 1
    eventually(lambda: all(committed(running, n) == files for n in names), "all are counted")
    for name in names:
        for node in running.nodes:
            running.ask(node, "end-stream", "--job", name)
        assert ended(running, name) == [{"word": files}] * HOSTS
        assert inputs(name) == files


def test_new_files_of_a_folder(cluster: Cluster, tmp_path: Path) -> None:
    """Given a folder that is watched. If files are copied, renamed into place and written slowly,
    one is written again, and the driver is killed meanwhile, expect each to count once, as it is
    when it is complete."""
    cluster.start()
    folder, arrived = tmp_path / "new", cluster.nodes[0].folder / "jobs/watch" / NAME
    folder.mkdir()
    (folder / "before.txt").write_text("before")
    start(cluster, "watch", f"{folder}/nothing*", Stream(Schedule(0, 0, 1), watch=str(folder)),
          none_ok=True)  # fmt: skip
    with (folder / "slow.txt").open("w", buffering=1) as slow:
        slow.write("slow\n")
        for number in range(50):
            (folder / f"{number}.txt").write_text(f"copied w{number}")
        (folder / "moved.tmp").write_text("moved")
        (folder / "moved.tmp").rename(folder / "moved.txt")
        (folder / ".hidden").write_text("hidden")
        eventually(lambda: committed(cluster, "watch") > 50, "they are counted")
        kill(cluster.nodes[0].processes[0])
        with arrived.open("a") as lines:
            lines.write("[17.3, ")  # what it was writing
        (folder / "away.txt").write_text("away")
        cluster.spawn(cluster.nodes[0], "driver")
        eventually(lambda: "away.txt" in arrived.read_text(), "what came meanwhile is found")
        slow.write("writer")
    (folder / "7.txt").write_text("written again")
    there = {str(path): path.stat().st_size for path in folder.glob("[!.b]*")}

    def known() -> dict[str, int]:
        return {path: size for _, path, _, size, *_ in json_lines.read(arrived)}

    eventually(lambda: known() == there, "all have arrived as they are now")
    for node in cluster.nodes:
        cluster.ask(node, "end-stream", "--job", "watch")
    words = Counter({"copied": 49} | {f"w{number}": 1 for number in range(50) if number != 7})
    words.update(["slow", "writer", "moved", "away", "written", "again"])
    assert ended(cluster, "watch") == [words] * HOSTS
    # What was replaced was not dropped
    assert [row["shed"] for row in rows(cluster, "watch")] == [0] * HOSTS
