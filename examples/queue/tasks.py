"""One Celery task, registered with and without `acks_late`."""

import os
import time

from celery import Celery
from redis import Redis

db = Redis.from_url(os.environ["BROKER"])
app = Celery(broker=os.environ["BROKER"])
app.conf.worker_prefetch_multiplier = 1
# Redeliver unacknowledged jobs after about 5 seconds. The default is an hour.
app.conf.broker_transport_options = {
    "visibility_timeout": 5,
    "unacked_restore_interval": 0.1,
    "unacked_mutex_expire": 1,
}


def work(job):
    if db.incr("started") == 3:  # stall once, so that the test can kill the worker mid-job
        db.rpush("stalled", job)
        time.sleep(3600)
    db.sadd("done", job)  # idempotent, because a redelivered job may run twice


# By default, a worker acknowledges a job when it starts, so a crash loses the job.
app.task(work, name="default")
# With acks_late, it acknowledges the job when it finishes. The second option extends this
# protection to a crash of just the child process that runs the job.
app.task(work, name="acks_late", acks_late=True, reject_on_worker_lost=True)
