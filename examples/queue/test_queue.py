"""The first test fails, because without `acks_late`, Celery loses the job of a killed worker."""

import time

import pytest
from celery import Celery
from redis import Redis


@pytest.mark.parametrize("task", ["default", "acks_late"])
def test_no_job_is_lost(faultline_cluster, task):
    def client(history, host):
        app, db = Celery(broker=f"redis://{host.address}"), Redis(host.address)
        for job in history.values():
            with history.add("jobs", job):
                app.send_task(task, [job])
        while db.exists("celery", "unacked"):  # jobs are still queued or awaiting redelivery
            time.sleep(0.1)
        with history.add("jobs", "last"):  # jobs run one at a time, so this one finishes last
            app.send_task(task, ["last"])
        while not db.sismember("done", "last"):
            time.sleep(0.1)
        with history.read_all("jobs") as read:
            read.value = db.smembers("done")

    with faultline_cluster.clients(client, hosts="h1", rate=5, timeout=120) as history:
        faultline_cluster.exec("redis-cli blpop stalled 60", host="h1")  # wait for a job to stall
        faultline_cluster.kill(host="h2", process="celery")
        faultline_cluster.wait_ready()
    assert history.judge()
