"""Jobs that read from and write to an object store, using moto's S3 server."""

import gzip
import socket
from threading import Thread

import pytest
from moto.core.models import DEFAULT_ACCOUNT_ID
from moto.moto_server.werkzeug_app import create_backend_app
from moto.s3.models import s3_backends
from werkzeug import Response
from werkzeug.serving import make_server

from tests.end_to_end.conftest import S3_ADDRESS, S3_CREDENTIALS
from tests.end_to_end.support import count_of, inside, shares_one_host
from tests.support.netns import CHECKOUT

pytestmark = [pytest.mark.cluster, shares_one_host]


class Bucket:
    """The bucket s3://data, and a WSGI app that serves it."""

    def __init__(self):
        self.backend = s3_backends[DEFAULT_ACCOUNT_ID]["aws"]
        self.backend.create_bucket("data", "us-east-1")
        self.moto = create_backend_app("s3")
        #: How the next requests should fail: an HTTP status, or None to drop the connection.
        self.failures = []

    def __call__(self, environ, start_response):
        if not self.failures:
            return self.moto(environ, start_response)
        if (status := self.failures.pop(0)) is None:
            environ["werkzeug.socket"].shutdown(socket.SHUT_RDWR)
        return Response(status=status)(environ, start_response)

    def put(self, key, content):
        self.backend.put_object("data", key, content)

    def read_all(self, prefix):
        objects = self.backend.get_bucket("data").keys
        return {key: objects[key].value for key in objects if key.startswith(prefix)}


@pytest.fixture(scope="module")
def bucket(one_host):
    bucket = Bucket()
    with inside(one_host.inventory.namespace(one_host.inventory.host("h1"))):
        server = make_server(*S3_ADDRESS, bucket, threaded=True)
    Thread(target=server.serve_forever, daemon=True).start()
    yield bucket
    server.shutdown()
    server.server_close()


def test_a_job_survives_an_outage_of_the_object_store(one_host, bucket):
    """After the job, `verify` and `--update` must notice that an object has changed."""
    bucket.put("texts/a.txt", gzip.compress(b"the cat"))
    bucket.put("texts/b.txt", b"the dog\n" * 1000)
    options = ("--input", "s3://data/texts/*.txt", "--split-size", "4KiB", "--no-wait")
    with one_host.hold("h1", "after-claim"):
        one_host.call("start-job", "--name", "stored", *options)
        # The S3 client retries the two dropped connections. The worker has to retry the HTTP 400.
        bucket.failures = [None, None, 400]
    answer = one_host.call("start-job", "--name", "stored")
    assert not bucket.failures
    assert count_of(answer) == {"the": 1001, "dog": 1000, "cat": 1}
    assert one_host.call("verify", "--job", "stored")["verdict"] == "valid"

    bucket.put("texts/b.txt", b"the end")
    reason = one_host.call("verify", "--job", "stored", code=2)["reason"]
    assert "s3://data/texts/b.txt has changed since it was counted" in reason
    answer = one_host.call("start-job", "--update", "--name", "stored")
    assert count_of(answer) == {"the": 2, "cat": 1, "end": 1}


def test_repeating_a_map_reduce_job_finishes_its_failed_upload(one_host, bucket):
    bucket.put("in/a.txt", b"3\nall\n1\n")
    bucket.put("in/b.txt", b"2\nall\n")
    command = (
        "map-reduce", "--engine", "cluster", "--app", f"{CHECKOUT}/apps/sort.py", "--reduces", "2",
        "--name", "mr-stored", "--input", "s3://data/in/*", "--output", "s3://data/out",
    )  # fmt: skip

    # Make the upload fail by putting another job's file in the output directory.
    bucket.put("out/part-00001", b"from another job")
    message = one_host.error(*command)
    assert "part-00001" in message
    assert "--name mr-stored" in message

    bucket.put("out/part-00001", b"")
    assert one_host.call(*command)["lines"] == 5
    output = bucket.read_all("out/")
    names = {key for key in output if "_CONTENTS" not in key}
    assert names == {"out/_SUCCESS", "out/part-00000", "out/part-00001"}
    assert sorted(b"".join(output.values()).split()) == [b"1", b"2", b"3", b"all", b"all"]
    assert one_host.call("verify", "--job", "mr-stored")["verdict"] == "valid"
    assert "--output s3://data/out already exists" in one_host.error(*command)


@pytest.mark.parametrize(
    ("url", "reason"),
    [
        ("s3://data/no/*", "No files match s3://data/no/*"),
        ("s3://missing-bucket/x.txt", "s3://missing-bucket/x.txt"),
        ("ftps://data/x", "ftps://data/x: Protocol not known: ftps"),
    ],
)
def test_storage_errors_are_reported_with_the_url(one_host, bucket, url, reason):
    message = one_host.error("start-job", "--input", url)
    assert reason in message
    assert "StorageError" not in message


def test_provision_keeps_the_storage_credentials_private(one_host, tmp_path):
    """`provision` refuses a world-readable credentials file, and never prints the secrets."""
    (path := tmp_path / "credentials").write_text("AWS_SECRET_ACCESS_KEY=another-secret\n")
    cluster = one_host.edited_copy(lambda document: document["job"].update(credentials=str(path)))
    path.chmod(0o644)
    assert "chmod 600" in cluster.error("provision", "--check")
    path.chmod(0o600)
    done = cluster.fab("provision", "--check", "--diff")
    assert "credentials" in done.stdout
    for secret in ("another-secret", S3_CREDENTIALS["AWS_SECRET_ACCESS_KEY"]):
        assert secret not in done.stdout + done.stderr
