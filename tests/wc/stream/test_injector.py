"""The injection of a stream whose Redis loses answers or splits. No worker runs."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager

import pytest
from msgspec.structs import replace

from tests.wc.support.cluster import Cluster, eventually
from tests.wc.support.resp_proxy import RespProxy
from wc.backends.replica_set import ReplicaSet
from wc.core import bitmap, config
from wc.jobs.manifests.schedule import Schedule
from wc.jobs.manifests.splits import FileSplit
from wc.jobs.manifests.stream_manifest import StreamManifest
from wc.jobs.stream import Stream
from wc.stream import injector
from wc.stream.injector import Injector

pytestmark = pytest.mark.cluster

FILE = FileSplit("/in/a.txt", 0, 5, 5, 7, "none")


@contextmanager
def injecting(
    cluster: Cluster, schedule: Schedule, stream: Stream, port: int
) -> Iterator[Injector]:
    """Inject one file again and again on h1, whose Redis is asked on this port."""
    settings = config.load(cluster.nodes[0].config_path)
    addresses = tuple(replace(address, port=port) for address in settings.replicas)
    with closing(ReplicaSet(replace(settings, replicas=addresses), "driver")) as replicas:
        home = replicas.by_name["h1"]

        def settled() -> bytes:
            dots = home.job("clicks").dot_sets("h1")
            return bitmap.union([dots.applied, dots.retracted])

        thread = Injector(
            replicas, home, "clicks", "h1", StreamManifest(schedule, [FILE], 0, 1), stream, settled,
            drops_when_full=stream.policy == "shed",
        )  # fmt: skip
        thread.start()
        try:
            yield thread
        finally:
            thread.end()


def test_a_dropped_file_is_dropped_once(make_cluster: Callable[..., Cluster]) -> None:
    """Given room for one file of 50. If the answer to a drop is lost, expect 49 to be dropped, and
    Redis to know it."""
    cluster = make_cluster(nodes=1)
    schedule = Schedule(time.time(), 1, 50, loop=True)
    stream = Stream(schedule, "shed", most_inputs=1)
    with closing(RespProxy(cluster.nodes[0].port)) as proxy:
        drops = []

        def lost(words: list[bytes]) -> str:
            if words[1:2] == [b"wc_retract"]:
                drops.append(words)
            return "breaks" if len(drops) == 2 and words is drops[-1] else ""

        proxy.lost = lost
        with injecting(cluster, schedule, stream, proxy.port) as thread:
            eventually(lambda: thread.finished, "all files are sent or dropped")
            assert thread.shed == 49
    with closing(cluster.replicas()) as replicas:
        origin = replicas.all[0].job("clicks").status(["h1"]).origins["h1"]
        assert (origin.high, origin.retracted) == (1, 49)


def test_a_redis_that_restarts_between_two_files(
    make_cluster: Callable[..., Cluster], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Given a file in the queue, and the next one due in minutes. If Redis comes back empty, expect
    the file to be sent again."""
    monkeypatch.setattr(injector, "LOSS_SECONDS", 0.01)
    cluster = make_cluster(nodes=1)
    schedule = Schedule(time.time(), 600, 0.01, loop=True)
    with injecting(cluster, schedule, Stream(schedule), cluster.nodes[0].port) as thread:
        eventually(lambda: thread.high == 1, "the file is sent")
        cluster.nodes[0].kill_redis()
        cluster.nodes[0].start_redis()
        with closing(cluster.replicas()) as replicas:
            queue = replicas.all[0].queue("clicks")
            eventually(lambda: queue.backlog("h1") == 1, "the file is sent again")
