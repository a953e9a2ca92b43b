"""The driver reports and skips any job that it cannot run, and keeps the job's files."""

import json
import re

import pytest

from tests.wc.support.sample_job import submit_job
from wc.backends.redis import keys
from wc.jobs import spare_copies
from wc.text.tokenizers import TOKENIZERS

pytestmark = pytest.mark.cluster

UNKNOWN_OPTION = ".*unknown fields.*colour"
UNKNOWN_TOKENIZER = f".*'emoji'.*{', '.join(TOKENIZERS)}"


@pytest.fixture
def host(make_stepped):
    return make_stepped(nodes=1)


def register(host, name, spec):
    host.client("h1").hset(keys.REGISTRY, name, spec)
    host.client("h1").sadd(keys.OPEN, name)


def rewrite_spec(job, **changes):
    """Replace a job's specification, both on disk and in Redis."""
    text = json.dumps(json.loads(job.spec.to_json()) | changes)
    spare_copies.write(job.folder("h1").spec_path, text.encode())
    register(job.cluster, job.name, text)


def assert_driver_refuses(job, message):
    """Assert that the driver logs the message, keeps the job's files and runs another job."""
    host, folder = job.cluster, job.folder("h1").path
    files = {path: path.read_bytes() for path in folder.iterdir()}
    host.start()
    submit_job(host, "other").wait_and_verify()
    host.run(2)  # long enough for the driver's periodic audit
    assert re.search(re.escape(str(folder)) + message, host.node("h1").log())
    assert {path: path.read_bytes() for path in files} == files


@pytest.mark.parametrize(
    ("changes", "message"),
    [({"colour": "red"}, UNKNOWN_OPTION), ({"tokenizer": "emoji"}, UNKNOWN_TOKENIZER)],
    ids=["option", "tokenizer"],
)
def test_a_job_with_an_unknown_setting_is_refused(host, changes, message):
    job = submit_job(host, "odd")
    rewrite_spec(job, **changes)
    assert_driver_refuses(job, f"/spec.json: {message}")

    reason = host.ask(host.node("h1"), "state")["unreadable"]["odd"]
    assert re.match(message, reason)
    assert reason.count("job odd") == 1
    with pytest.raises(AssertionError, match=f"/spec.json: {message}"):
        job.ask("h1", "job")

    # The driver picks the job up as soon as it can read the specification.
    rewrite_spec(job)
    job.wait_and_verify()


def test_a_job_is_refused_if_it_has_splits_on_an_unknown_host(host):
    job = submit_job(host, "odd")
    rewrite_spec(job, origins=["h1", "h9"])
    assert_driver_refuses(job, ": Job odd .*h9.*replicas on h1.*inventory.*`fab delete-job`")


def test_corrupt_specifications_in_redis_are_reported_and_skipped(host):
    job = submit_job(host)
    wrong_type = json.loads(job.spec.to_json()) | {"name": "types", "created": "yesterday"}
    corrupt = {"text": "no JSON", "list": "[1, 2]", "empty": "{}", "types": json.dumps(wrong_type)}
    for name, spec in corrupt.items():
        register(host, name, spec)
    host.start()
    host.run(2)  # long enough for the driver's periodic audit

    job.wait_and_verify()
    unreadable = host.ask(host.node("h1"), "state")["unreadable"]
    assert unreadable.keys() == corrupt.keys()
    assert all(reason.startswith(f"job {name}: ") for name, reason in unreadable.items())
