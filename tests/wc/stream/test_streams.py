"""Whole streams, on three hosts whose processes and clock are controlled by the test."""

from __future__ import annotations

import json
import random
import time
from collections import Counter
from contextlib import closing
from itertools import cycle, islice
from pathlib import Path
from unittest import mock

import pytest
from watchdog.events import FileClosedEvent

from faultline_common.files import json_lines
from wc.backends.redis.keys import JobKeys
from wc.backends.redis.result_store import ResultStore
from wc.counts.delta import pack, unpack
from wc.crdt.compaction import compact
from wc.crdt.delta_archive import Archive
from wc.driver import recorder
from wc.jobs.manifests.schedule import Schedule
from wc.jobs.spec import Stream
from wc.stream import arrivals
from wc.stream.watched_folder import QUIET_SECONDS
from wc.verify import count_table

pytestmark = pytest.mark.cluster

HOSTS = 3
JOB = "clicks"


@pytest.fixture
def files(tmp_path):
    """Four files, each with one unique word and one word that they all share."""
    paths = [tmp_path / f"{number}.txt" for number in range(4)]
    for number, path in enumerate(paths):
        path.write_text(f"all w{number}\n" * (number + 1))
    return paths


def start_stream(cluster, files, seconds, rate, *, batch=1, claim=8, shared=True, **options):
    """Submit a stream that sends the files in a loop, starting immediately.

    Inputs arrive ``batch`` at a time, and workers claim up to ``claim`` splits at a time.
    """
    stream = Stream(Schedule(cluster.now(), seconds, rate, batch=batch, loop=True), **options)
    cluster.submit(JOB, f"{files[0].parent}/*.txt", batch=claim, shared=shared, stream=stream)


def end_stream(cluster, job=JOB):
    for node in cluster.nodes:
        cluster.ask(node, "end-stream", "--job", job)


def expected_counts(files, inputs_per_host):
    """Return the word counts after each host has sent this many inputs from its own files."""
    sent = Counter()
    for host, inputs in enumerate(inputs_per_host):
        sent.update(islice(cycle(files[host::HOSTS]), inputs))
    return count_words(sent)


def count_words(repetitions):
    """Return the total word counts, given a mapping of {path: number of times it was sent}."""
    counts = Counter()
    for path, times in repetitions.items():
        counts.update({word: times * n for word, n in Counter(path.read_text().split()).items()})
    return counts


def final_counts(cluster, job=JOB):
    """Wait for a stream to succeed, check that the replicas agree, and return the counts."""
    assert not any(outcome.dead for outcome in cluster.wait(job))
    first, *others = cluster.counts(job)
    assert others == [first, first]
    return first


def samples(node, job=JOB):
    return list(json_lines.read(node.folder / "jobs" / job / recorder.NAME))


def latest(cluster, metric, job=JOB):
    """Return the last recorded value of a metric on each host that has taken a sample."""
    return [row[metric] for node in cluster.nodes for row in samples(node, job)[-1:]]


def windows(cluster, node, job=JOB):
    return cluster.ask(node, "windows", "--job", job)["windows"]


def window_totals(cluster, field, job=JOB):
    """Add up a field over all windows, separately for each replica."""
    return [sum(window[field] for window in windows(cluster, node, job)) for node in cluster.nodes]


def test_a_disputed_split_is_recounted_before_it_is_compacted(make_stepped, files):
    cluster = make_stepped(compact_bytes=1)
    for host, word in {"h1": "w0", "h2": "w0", "h3": "wrong"}.items():
        store = ResultStore(cluster.client(host), JOB)
        store.apply("h1", [(1, pack({"all": 1, word: 1}))])
    cluster.drivers()
    cluster.workers()
    start_stream(cluster, files, seconds=600, rate=3)

    cluster.wait_until(lambda: store.dot_sets("h1").through, "the split is compacted", tick=0.5)
    assert "wrong" not in unpack(store.base("h1")[1])
    end_stream(cluster)
    assert "wrong" not in final_counts(cluster)


def test_every_input_is_counted_once_despite_crashes(stepped, files):
    _, driver, _ = stepped.drivers()
    stepped.workers()
    start_stream(stepped, files, seconds=2, rate=12)
    stepped.run(1)
    with stepped.hold("h1", "before-commit") as held:
        held.wait()[0].kill()
    stepped.worker("h1", index=1)
    driver.kill()
    stepped.driver("h2")
    stepped.node("h3").kill_redis()
    stepped.node("h3").start_redis()
    assert final_counts(stepped) == expected_counts(files, [8, 8, 8])


@pytest.mark.parametrize("step", [-3600, 3600, -2, 2])
def test_a_stream_ignores_steps_of_a_clock_even_if_its_driver_restarts(stepped, files, step):
    _, driver, _ = stepped.drivers()
    stepped.worker("h2")
    begins = stepped.now()
    start_stream(stepped, files, seconds=8, rate=6, window=2)
    stepped.run(1.2)

    with stepped.hold("h2", "before-commit"):
        stepped.run(0.6)  # some splits are in flight during the step
        driver.kill()
        stepped.clock.skew("h2", step)
    stepped.driver("h2")
    stepped.run(3)
    sent = latest(stepped, "injected")
    assert max(sent) - min(sent) <= 2
    stepped.clock.heal()

    assert final_counts(stepped) == expected_counts(files, [16, 16, 16])
    assert stepped.now() - begins < 12
    assert [window["inputs"] for window in windows(stepped, stepped.node("h2"))] == [12] * 4
    rows = samples(stepped.node("h2"))
    assert all(begins <= row["at"] <= stepped.now() for row in rows)
    assert max(row["oldest"] for row in rows) < 1.5
    microseconds = [int(bucket) for row in rows for bucket in row["latency"].get("total", {})]
    assert 0 < max(microseconds) < 1.5e6


def test_the_shed_policy_reports_every_input_that_it_drops(stepped, files):
    stepped.drivers()
    start_stream(stepped, files, 2, 24, batch=2, policy="shed", most_inputs=12, window=0.5)
    stepped.wait_until(lambda: any(latest(stepped, "shed")), "inputs are dropped")
    stepped.workers()
    counts = final_counts(stepped)

    dropped = Counter()
    for node in stepped.nodes:
        for path, _, times in stepped.ask(node, "dropped", "--job", JOB)["dropped"]:
            dropped[Path(path)] += times
    shed = dropped.total()
    assert shed > 0
    assert Counter(counts) + count_words(dropped) == expected_counts(files, [16, 16, 16])
    assert (sum(latest(stepped, "shed")), sum(latest(stepped, "committed"))) == (shed, 48 - shed)
    assert window_totals(stepped, "missing") == [shed] * HOSTS
    outcomes = stepped.wait(JOB)
    assert sum(outcome.shed for outcome in outcomes) == shed
    assert not all(outcome.complete for outcome in outcomes)

    # Dropped splits leave gaps in the numbering. These gaps must not block compaction.
    with closing(stepped.replicas()) as replicas:
        origins, own = stepped.spec(JOB).origins, replicas.by_name["h2"]
        archive = Archive(stepped.node("h2").folder / "jobs" / JOB)
        compact(replicas.counter(JOB, archive), own.name, origins, fills_gaps=True)
    assert all(
        origin.through == origin.total for origin in stepped.statuses(JOB)[1].origins.values()
    )
    stepped.run(1)
    assert final_counts(stepped) == counts


def test_the_block_policy_delays_inputs_without_dropping_any(stepped, files):
    """The files are not shared, so each host needs its peers' manifests to sum each window."""
    stepped.drivers()
    start_stream(stepped, files, 1, 48, batch=2, shared=False, most_inputs=12, window=0.5)
    stepped.wait_until(lambda: any(latest(stepped, "waited")), "the stream is blocked")
    stepped.workers()
    assert final_counts(stepped) == expected_counts(files, [16, 16, 16])
    assert window_totals(stepped, "inputs") == [48] * HOSTS


@pytest.fixture
def maxmemory(stepped):
    """Limit each Redis to 10 MiB, fill 4 MiB of that, and return the limit.

    Streams keep a fifth of the limit free. With a smaller limit, that fifth would be too small
    for Redis's own buffers.
    """
    limit, clients = 10 << 20, [stepped.client(node.name) for node in stepped.nodes]
    for client in clients:
        while client.info("memory")["used_memory"] < 4 << 20:
            client.setrange(f"ballast-{client.dbsize()}", 200_000, "x")
        client.config_set("maxmemory", limit)
    yield limit
    for client in clients:
        client.config_set("maxmemory", 0)


def test_a_stream_pauses_before_redis_runs_out_of_memory(stepped, maxmemory, tmp_path):
    """The stream sends 90 inputs of 100 kB each, whose counts would not fit in the free memory."""
    files = [tmp_path / f"{number}.txt" for number in range(HOSTS)]
    rng = random.Random(7)
    for path in files:
        path.write_text(" ".join(rng.randbytes(250).hex() for _ in range(200)))
    stepped.drivers()
    # Commit one split at a time, because Redis frees large input buffers unpredictably.
    start_stream(stepped, files, seconds=1, rate=90, claim=1, most_bytes=1 << 30)
    stepped.wait_until(
        lambda: any("is using" in trouble for trouble in latest(stepped, "trouble")),
        "the stream waits for memory",
    )
    stepped.workers()
    assert final_counts(stepped) == expected_counts(files, [30, 30, 30])
    used = [row["redis"]["memory"] for node in stepped.nodes for row in samples(node)]
    assert max(used) < maxmemory


def test_counts_match_the_sent_inputs_if_a_stream_is_ended_early(stepped, files, tmp_path):
    stepped.start()
    start_stream(stepped, files, seconds=20, rate=12, window=0.5)
    stepped.run(2.2)
    # Each replica lacks a different window, as if it had been down when that window closed.
    for number, node in enumerate(stepped.nodes):
        assert stepped.client(node.name).hdel(JobKeys(JOB).windows, str(number))
    end_stream(stepped)
    counts = final_counts(stepped)

    sent = latest(stepped, "committed")
    assert 24 <= sum(sent) <= 30
    assert counts == expected_counts(files, sent)
    assert window_totals(stepped, "inputs") == [sum(sent)] * HOSTS
    recounted, out = Counter(), tmp_path / "recounted.json"
    for node in stepped.nodes:
        in_windows = (Counter(dict(window["words"])) for window in windows(stepped, node))
        assert sum(in_windows, Counter()) == counts
        stepped.ask(node, "recount", "--job", JOB, "--origin", node.name, "--out", str(out))
        recounted.update(json.loads(out.read_text()))
    assert recounted == counts


def test_a_stream_keeps_the_inputs_that_were_sent_on_behalf_of_an_unreachable_host(stepped, files):
    """h1 sends h3's inputs during a partition. They must appear in h3's final manifest."""
    client, manifests = stepped.client("h1"), JobKeys(JOB).manifest
    *_, driver = stepped.drivers()
    stepped.worker("h1")
    start_stream(stepped, files, seconds=20, rate=3)
    stepped.run(1)
    stepped.network.partition("h3")
    driver.kill()
    stepped.wait_until(lambda: client.hget(manifests, "h3/high"), "h1 sends h3's inputs", tick=0.25)
    end_stream(stepped)
    stepped.network.heal()
    stepped.driver("h3")

    # Ending the stream again must not truncate a manifest that is already final.
    stepped.wait_until(lambda: client.hget(manifests, "h1/revision"), "h1's manifest is final")
    stepped.ask(stepped.node("h1"), "end-stream", "--job", JOB)
    sent = [outcome.files for outcome in stepped.wait(JOB)]
    assert sent[2] > 1
    assert stepped.counts(JOB) == [expected_counts(files, sent)] * HOSTS


def test_a_csv_file_gives_the_same_counts_whether_it_is_streamed_or_read_whole(stepped, tmp_path):
    tweets = [f'{n},"w{n % 5} ""a""\nb, c",x\n' for n in range(30)]  # each has a quoted newline
    (tmp_path / "tweets.csv").write_text("id,text,more\n" + "".join(tweets))
    pattern, stream = f"{tmp_path}/*.csv", Stream(Schedule(stepped.now(), seconds=0, rate=50))
    stepped.start()
    stepped.submit("whole", pattern, tokenizer="tweets-csv")
    stepped.submit(JOB, pattern, tokenizer="tweets-csv", records=7, stream=stream)
    assert final_counts(stepped) == final_counts(stepped, "whole") != {}
    assert sum(latest(stepped, "committed")) == 5


class WatchedFolder:
    """A watched folder with simulated events, because the test cannot control inotify's timing.

    test_arrivals.py covers the real inotify events.
    """

    def __init__(self, cluster, path):
        self.cluster, self.path, self.handler = cluster, path, None
        path.mkdir()

    def watch(self, _, handler):
        self.handler = handler
        return mock.Mock(emitters=[mock.Mock()])

    def submit_stream(self, job, **options):
        stream = Stream(Schedule(self.cluster.now(), 0, 1), watch=str(self.path), **options)
        # File timestamps use the real clock. Backdate the job, so that every file counts as new.
        self.cluster.submit(job, f"{self.path}/*", none_ok=True, stream=stream, created=1.0)
        self.cluster.wait_until(lambda: self.handler, "the folder is being watched")

    def write(self, name, text):
        (self.path / name).write_text(text)
        event = FileClosedEvent(str(self.path / name))
        self.cluster.call("h1", lambda _: self.handler.on_any_event(event)).run()


@pytest.fixture
def folder(stepped, tmp_path, monkeypatch):
    folder = WatchedFolder(stepped, tmp_path / "in")
    monkeypatch.setattr(arrivals, "watch", folder.watch)
    return folder


# The job's name determines which driver leads, and these three names select different drivers.
@pytest.mark.parametrize("job", ["windows0", "windows1", "windows2"])
def test_time_windows_are_closed_while_a_folder_is_being_watched(stepped, folder, job):
    stepped.drivers()
    stepped.worker("h1")
    folder.submit_stream(job, window=0.5)
    folder.write("first.txt", "word")
    stepped.run(1.5, tick=0.25)
    assert window_totals(stepped, "inputs", job) == [1] * HOSTS

    folder.write("last.txt", "word")
    end_stream(stepped, job)
    assert final_counts(stepped, job) == {"word": 2}
    assert window_totals(stepped, "inputs", job) == [2] * HOSTS


def test_each_watched_file_is_counted_once_despite_a_driver_restart(stepped, folder):
    log = stepped.node("h1").folder / "jobs" / JOB / arrivals.NAME
    driver, *_ = stepped.drivers()
    stepped.worker("h1")
    folder.submit_stream(JOB)
    folder.write("kept.txt", "kept")
    folder.write("rewritten.txt", "old")
    stepped.wait_until(lambda: sum(latest(stepped, "committed")) == 2, "both files are counted")

    # The driver dies while it is logging an arrival, and another file arrives while it is down.
    driver.kill()
    with log.open("a") as lines:
        lines.write("[17.3, ")
    (folder.path / "missed.txt").write_text("missed")
    stepped.driver("h1")
    stepped.wait_until(lambda: "missed.txt" in log.read_text(), "the new driver finds the file")

    folder.write("rewritten.txt", "new text")
    stepped.run(0.5)
    end_stream(stepped)
    assert final_counts(stepped) == {"kept": 1, "missed": 1, "new": 1, "text": 1}
    assert latest(stepped, "shed") == [0] * HOSTS, "a replaced file was reported as dropped"


@pytest.mark.parametrize("file_clock_ahead", [-3600, 3600])
def test_timestamps_do_not_decide_which_watched_files_are_new(stepped, folder, file_clock_ahead):
    (folder.path / "earlier.txt").write_text("earlier")
    stream = Stream(Schedule(stepped.now(), 0, 1), watch=str(folder.path))
    created = time.time() - file_clock_ahead
    stepped.submit(JOB, f"{folder.path}/none", none_ok=True, stream=stream, created=created)
    (folder.path / "missed.txt").write_text("missed")

    stepped.start()
    stepped.run(QUIET_SECONDS + 1, tick=0.5)
    end_stream(stepped)
    assert final_counts(stepped) == {"missed": 1}


def test_a_file_that_caused_no_event_is_counted_when_the_stream_ends(stepped, folder):
    """inotify does not report what another machine writes to a network file system."""
    earlier = folder.path / "earlier.txt"
    earlier.write_text("earlier")
    rewritten = folder.path / "rewritten.txt"
    rewritten.write_text("old")
    stream = Stream(Schedule(stepped.now(), 0, 1), watch=str(folder.path))
    stepped.submit(JOB, f"{folder.path}/none", none_ok=True, stream=stream)
    stepped.start()
    stepped.run(1, tick=0.5)

    (folder.path / "remote.txt").write_text("remote")
    rewritten.write_text("new")
    earlier.chmod(0o444)
    end_stream(stepped)
    assert final_counts(stepped) == {"remote": 1, "new": 1}


def replace_watcher(cluster):
    cluster.replace_host("h1")
    cluster.driver("h1")
    cluster.worker("h1")
    spec = cluster.node("h1").folder / "jobs" / JOB / "spec.json"
    cluster.wait_until(spec.exists, "h1 has restored the stream")


def test_a_replaced_watcher_never_reuses_split_numbers(stepped, folder):
    stepped.start()
    folder.submit_stream(JOB)
    folder.write("first.txt", "first")
    stepped.wait_until(lambda: sum(latest(stepped, "committed")) == 1, "the file is counted")

    # Only h3 knows that split 1 has been used, and the new h1 cannot ask it.
    for process in stepped.processes:
        process.pause()
    ResultStore(stepped.client("h2"), JOB).unapply("h1", [1])
    stepped.network.partition("h3")
    (folder.path / "a.txt").write_text("second")
    replace_watcher(stepped)
    stepped.run(QUIET_SECONDS + 1, tick=0.5)
    stepped.network.heal()
    for process in stepped.processes:
        process.resume()
    end_stream(stepped)

    assert not stepped.wait(JOB)[0].complete
    assert stepped.counts(JOB) == [{"first": 1}] * HOSTS
    revision = json.dumps({"revision": 2, "retracted": [], "files": []})
    with pytest.raises(AssertionError, match=r"1 split whose file names .* --replace"):
        stepped.ask(stepped.node("h1"), "revise", "--job", JOB, stdin=revision)

    replace_watcher(stepped)
    assert not stepped.wait(JOB)[0].complete, "the stream forgot that it had missed files"


def test_a_replaced_host_catches_up_on_the_counts_and_windows_of_a_stream(stepped, files):
    stepped.start()
    start_stream(stepped, files, seconds=2, rate=6, window=0.5)
    stepped.wait(JOB)
    digest = stepped.statuses(JOB)[0].digest
    expected_windows = windows(stepped, stepped.node("h1"))
    assert expected_windows
    for process in stepped.processes:
        process.kill()  # otherwise, background repair could do the copying
    stepped.replace_host("h3")

    report = stepped.ask(stepped.node("h3"), "catch-up", stdin="{}")

    assert JOB in report["copies"]
    assert [status.digest for status in stepped.statuses(JOB)] == [digest] * HOSTS
    assert windows(stepped, stepped.node("h3")) == expected_windows


def test_a_recount_includes_each_batch_of_tweets_as_often_as_it_was_sent(stepped, tmp_path):
    tweets = tmp_path / "tweets.csv"
    tweets.write_text("id,text\n" + "".join(f"{number},all w{number}\n" for number in range(6)))
    stepped.start()
    stream = Stream(Schedule(stepped.now(), seconds=2, rate=6, batch=1, loop=True))
    stepped.submit(JOB, str(tweets), tokenizer="tweets-csv", records=2, stream=stream)
    counts = final_counts(stepped)
    assert counts["all"] == 24  # 12 batches of 2 tweets

    table = tmp_path / "table"
    recounted = Counter()
    for node in stepped.nodes:
        stepped.ask(node, "recount", "--job", JOB, "--out", str(table), "--sum", node.name)
        recounted += count_table.to_counter(count_table.columns(table.read_bytes().splitlines()))
    assert recounted == counts
