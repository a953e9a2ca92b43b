"""The injector sends each split exactly once, even if Redis loses replies or data."""

from __future__ import annotations

import pytest

from wc.backends.redis.keys import JobKeys
from wc.backends.redis.result_store import ResultStore
from wc.backends.replica_set import ReplicaSet
from wc.driver.job_context import JobContext
from wc.jobs.job_folder import JobFolder
from wc.jobs.manifests.schedule import Schedule
from wc.jobs.manifests.splits import FileSplit
from wc.jobs.manifests.stream_manifest import StreamManifest
from wc.jobs.spec import JobSpec, Stream
from wc.stream.injector import LOSS_SECONDS, Injector

pytestmark = pytest.mark.cluster

FILE = FileSplit("/in/a.txt", 0, 5, 5, 7, "none")


def start_injector(cluster, stream):
    """Start an injector for FILE on h1, with no workers. Return the process and the injector."""
    injectors = []

    def inject(config):
        spec = JobSpec("job", "", "whitespace", "strict", 1, 1, ("h1",), True, 0.0)
        job = JobContext(spec, JobFolder(config.jobs / "job"), ReplicaSet(config, "driver"), config)
        injectors.append(Injector(job, "h1", StreamManifest(stream.schedule, [FILE], 0, 1), stream))
        injectors[0].run()

    process = cluster.call("h1", inject)
    process.run()
    return process, injectors[0]


def test_a_dropped_file_is_reported_once_even_if_a_redis_reply_is_lost(stepped):
    schedule = Schedule(stepped.now(), seconds=1, rate=10, loop=True)
    process, injector = start_injector(stepped, Stream(schedule, "shed", most_inputs=1))
    stepped.wait_until(lambda: injector.shed, "a file is dropped")
    stepped.network.lose_reply(process, "wc_retract")
    stepped.wait_until(lambda: injector.finished, "every file is sent or dropped")

    assert injector.waited > 0, "the injector did not notice the lost reply"
    assert injector.shed == 9
    origin = ResultStore(stepped.client("h1"), "job").status(["h1"]).origins["h1"]
    assert (origin.high, origin.retracted) == (1, 9)


def test_an_idle_injector_resends_a_split_if_redis_loses_it(stepped):
    schedule = Schedule(stepped.now(), seconds=20, rate=0.1, loop=True)
    _, injector = start_injector(stepped, Stream(schedule))
    assert injector.high == 1
    stepped.node("h1").kill_redis()
    stepped.node("h1").start_redis()
    stepped.run(2 * LOSS_SECONDS)  # the second split is not due for 10 seconds
    assert stepped.client("h1").xlen(JobKeys("job").tasks("h1")) == 1
