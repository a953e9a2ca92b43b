"""Handling unusual keys, missing credentials and refused uploads, using a mock S3 server."""

from __future__ import annotations

import os
import secrets
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any

import boto3
import pytest
from moto.core.models import DEFAULT_ACCOUNT_ID
from moto.moto_server.werkzeug_app import create_backend_app
from moto.s3.models import s3_backends
from werkzeug import Request, Response
from werkzeug.serving import make_server

from provision.host.secrets import certificates
from wc.inputs import s3, storage
from wc.inputs.expand import InputError, expand
from wc.inputs.split_reader import require_unchanged
from wc.jobs.job_options import Reading
from wc.mapreduce.formats.output_directory import digests, publish, require_available
from wc.verify import uncounted

BACKEND = s3_backends[DEFAULT_ACCOUNT_ID]["aws"]
DENIED = 403, "AccessDenied"


@dataclass
class Bucket:
    name: str
    #: A hook that can reject a request by returning a status and an error code. None allows it.
    #: It can also return a whole response.
    refuse: Callable[[Request], tuple[int, str] | Response | None] = lambda _: None

    def url(self, key: str) -> str:
        return f"s3://{self.name}/{key}"

    def put(self, *keys: str) -> None:
        for key in keys:
            BACKEND.put_object(self.name, key, b"text")

    def contents(self) -> list[str]:
        return sorted(BACKEND.get_bucket(self.name).keys)

    def glob(self, pattern: str) -> list[str]:
        files = expand(self.url(pattern), Reading())
        for file in files:
            require_unchanged(file)
        return [file.path.removeprefix(self.url("")) for file in files]


@pytest.fixture(scope="module")
def trust_store(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A single certificate. Even for HTTP, each new client would load all of the system's."""
    path = tmp_path_factory.mktemp("certificates") / "ca.pem"
    path.write_bytes(certificates.for_authority(certificates.new_key(), datetime.now(UTC)).pem)
    return path


@pytest.fixture
def bucket(monkeypatch: pytest.MonkeyPatch, trust_store: Path) -> Iterator[Bucket]:
    bucket, moto = Bucket(f"bucket-{secrets.token_hex(4)}"), create_backend_app("s3")
    BACKEND.create_bucket(bucket.name, "us-east-1")

    @Request.application
    def app(request: Request) -> Any:
        if not (refusal := bucket.refuse(request)):
            return moto
        request.get_data()
        if isinstance(refusal, Response):
            return refusal
        return Response(f"<Error><Code>{refusal[1]}</Code></Error>", refusal[0])

    server = make_server("127.0.0.1", 0, app, threaded=True)
    threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    for name, value in {
        "AWS_ENDPOINT_URL": f"http://127.0.0.1:{server.port}",
        "AWS_METADATA_ENDPOINT": f"http://127.0.0.1:{server.port}",
        "AWS_ALLOW_HTTP": "true",
        "AWS_ACCESS_KEY_ID": "test",
        "AWS_SECRET_ACCESS_KEY": "test",
        "SSL_CERT_FILE": str(trust_store),
        "SSL_CERT_DIR": str(trust_store.parent),
        "MOTO_S3_DEFAULT_MAX_KEYS": "3",  # split listings into several pages
    }.items():
        monkeypatch.setenv(name, value)
    yield bucket
    server.shutdown()


@pytest.fixture
def parts(tmp_path: Path) -> Path:
    """A job's output. The last part is large enough for a multipart upload."""
    (tmp_path / "parts").mkdir()
    for number, content in enumerate([b"one\t1\n", b"", b"two\t2\n" * 1_000_000]):
        (tmp_path / f"parts/part-0000{number}").write_bytes(content)
    return tmp_path / "parts"


@pytest.mark.parametrize("key", ["in//x.log", "in/./x.log", "in/../x.log", "in/c\t.log", "/x.log"])
def test_an_unsupported_key_is_refused_rather_than_skipped(bucket: Bucket, key: str) -> None:
    """obstore rejects these keys, or would read x.log instead of /x.log."""
    good = [f"good/{name}.txt" for name in ("!", "a b+c", "a%20", "b", "sub/f", "é")]
    bucket.put(key, "x.log", "good/", *good)
    assert bucket.glob("good/**") == good
    for pattern in ("**", key):
        with pytest.raises(storage.StorageError, match=r"Keys that contain .* Use another name"):
            bucket.glob(pattern)


def test_a_glob_fails_if_one_page_of_the_listing_fails(bucket: Bucket) -> None:
    bucket.put(*(f"in/{number}.txt" for number in range(5)))
    bucket.refuse = lambda request: DENIED if "continuation-token" in request.args else None
    with pytest.raises(OSError, match=r"403 .* list"):
        bucket.glob("in/*.txt")


def test_a_bucket_is_not_counted_as_an_empty_file(bucket: Bucket) -> None:
    with pytest.raises(InputError, match="No files match"):
        bucket.glob("")


def test_a_small_object_is_read_with_one_request(bucket: Bucket) -> None:
    content = os.urandom(200_000)
    BACKEND.put_object(bucket.name, "small", content)
    requests: list[Request] = []
    with storage.open_file(bucket.url("small")) as file:
        bucket.refuse = requests.append
        assert file.read() == content
    assert len(requests) == 1


def test_a_key_may_contain_a_double_colon(bucket: Bucket) -> None:
    """fsspec normally treats "::" as a separator between chained URLs."""
    bucket.put("a::b/File::Spec.txt", "plain")
    assert bucket.glob("a::b/*") == ["a::b/File::Spec.txt"]
    assert storage.open_file(bucket.url("a::b/File::Spec.txt")).read() == b"text"
    assert storage.status(f"simplecache::{bucket.url('plain')}").size == 4


def test_the_error_explains_how_to_provide_missing_credentials(
    bucket: Bucket, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("AWS_ACCESS_KEY_ID")
    monkeypatch.delenv("AWS_SECRET_ACCESS_KEY")
    bucket.refuse = lambda _: (404, "NotFound")
    hint = r"aws configure export-credentials.*AWS_SKIP_SIGNATURE=true.*\[job\] credentials"
    with pytest.raises(OSError, match=hint):
        bucket.glob("*")
    with pytest.raises(OSError, match=hint):
        require_available(bucket.url("out"))


@pytest.mark.parametrize("name", ["AWS_SKIP_SIGNATURE", "AWS_CONTAINER_CREDENTIALS_FULL_URI"])
def test_no_client_is_created_without_credentials(
    bucket: Bucket, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    """A client would ask EC2's metadata address. Neither setting is enough to prevent that."""
    for variable in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_METADATA_ENDPOINT"):
        monkeypatch.delenv(variable)
    monkeypatch.setenv(name, "false")
    for module in (storage, s3):
        monkeypatch.setattr(module, "import_module", pytest.fail)

    url = bucket.url("a")
    for action in (storage.open_file, storage.require_writable, partial(storage.upload, b"")):
        with pytest.raises(storage.StorageError, match="No AWS credentials"):
            action(url)
    with pytest.raises(storage.StorageError, match="No AWS credentials"):
        bucket.glob("*")
    s3.abort_uploads(url)


@pytest.mark.parametrize(("method", "action"), [("PUT", "write to"), ("GET", "list")])
def test_access_to_the_output_is_checked_before_the_job_starts(
    bucket: Bucket, method: str, action: str
) -> None:
    bucket.refuse = lambda request: DENIED if request.method == method else None
    with pytest.raises(OSError, match=rf"--output .* 403 .*AccessDenied.* {action} this path"):
        require_available(bucket.url("out"))


def test_output_can_be_published_without_permission_to_delete(bucket: Bucket, parts: Path) -> None:
    def refuse(request: Request) -> tuple[int, str] | None:
        return DENIED if request.method == "DELETE" or "delete" in request.args else None

    bucket.refuse = refuse
    for _ in range(2):
        require_available(bucket.url("out"))
    publish(parts, bucket.url("out"))
    assert digests(bucket.url("out")) == digests(str(parts))


def test_an_interrupted_upload_can_be_retried(bucket: Bucket, parts: Path) -> None:
    """_SUCCESS must not appear until a second attempt has uploaded the last part."""
    url = bucket.url("out/")
    require_available(url)
    bucket.refuse = lambda request: DENIED if "partNumber" in request.args else None
    with pytest.raises(OSError, match=r"out/part-00002: .* 403 .* credentials"):
        publish(parts, url)
    assert bucket.contents() == ["out/part-00000", "out/part-00001"]
    assert not BACKEND.get_bucket(bucket.name).multiparts
    bucket.refuse = lambda _: None
    bucket.put("out/_temporary-12ab34cd/0")  # a leftover from a killed job
    require_available(url)
    publish(parts, url)
    assert digests(url) == digests(str(parts))
    assert bucket.glob("out/_SUCCESS") == ["out/_SUCCESS"]
    for spelling in ("out", "out/", "/out"):
        with pytest.raises(FileExistsError):
            require_available(bucket.url(spelling))


def test_publishing_aborts_the_unfinished_uploads_of_an_earlier_attempt(
    bucket: Bucket, parts: Path
) -> None:
    client = boto3.Session(region_name="us-east-1").client("s3")
    for key in ("my out/part-00002", "other/part-00002"):
        client.create_multipart_upload(Bucket=bucket.name, Key=key)
    publish(parts, bucket.url("my out"))
    uploads = client.list_multipart_uploads(Bucket=bucket.name)["Uploads"]
    assert [upload["Key"] for upload in uploads] == ["other/part-00002"]


@pytest.mark.parametrize("honors_markers", [True, False])
def test_unfinished_uploads_are_aborted_on_every_page(bucket: Bucket, honors_markers: bool) -> None:
    """The mock never divides this listing into pages, so the test serves them itself."""
    uploads, aborted = [("out/a b", "1"), ("out/a b", "2"), ("out/c", "3")], set()

    def respond(request: Request) -> tuple[int, str] | Response:
        if request.method == "DELETE":
            aborted.add(request.args["uploadId"])
            return DENIED
        marker = request.args.get("key-marker", ""), request.args.get("upload-id-marker", "")
        (key, number), *rest = (one for one in uploads if one > marker or not honors_markers)
        return Response(
            f"<Result><Upload><Key>{key}</Key><UploadId>{number}</UploadId></Upload>"
            f"<NextKeyMarker>{key}</NextKeyMarker><NextUploadIdMarker>{number}</NextUploadIdMarker>"
            f"<IsTruncated>{'true' if rest else 'false'}</IsTruncated></Result>"
        )

    bucket.refuse = respond
    s3.abort_uploads(bucket.url("out/"))
    assert aborted == ({"1", "2", "3"} if honors_markers else {"1"})


def test_a_large_file_is_uploaded_in_no_more_chunks_than_the_store_accepts(
    bucket: Bucket, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(storage, "MAX_CHUNKS", 2)
    bucket.refuse = lambda request: DENIED if request.args.get("partNumber") == "3" else None
    (tmp_path / "large").write_bytes(content := os.urandom((10 << 20) + 1))
    storage.upload(tmp_path / "large", bucket.url("my out/é%20"))
    assert storage.open_file(bucket.url("my out/é%20")).read() == content

    monkeypatch.setattr(storage, "MAX_OBJECT_BYTES", 10 << 20)
    bucket.refuse = lambda _: DENIED
    with pytest.raises(OSError, match=r"large: .* 10,485,761 bytes.* --reduces"):
        storage.upload(tmp_path / "large", bucket.url("large"))


def test_the_stall_timeout_applies_to_downloads_but_not_uploads(
    bucket: Bucket, parts: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A slow upload looks like a stall, because the server is silent until a chunk is complete."""
    monkeypatch.setenv("AWS_USER_AGENT", "mine")
    monkeypatch.setattr(storage, "STALL_TIMEOUT", "1ms")
    agents = set()
    bucket.refuse = lambda request: agents.add(request.user_agent.string) or time.sleep(0.05)
    storage.upload(parts / "part-00002", bucket.url("large"))
    assert (bucket.contents(), agents) == (["large"], {"mine"})
    options = storage.client_options("s3")
    assert options["timeout"] == "1h"
    assert options["read_timeout"] == "1ms"


@pytest.mark.parametrize("key", ["out", "out/notes", "out/part-00001", "out/part-00003"])
def test_publishing_never_overwrites_unrelated_objects(
    bucket: Bucket, parts: Path, key: str
) -> None:
    def run() -> None:
        require_available(bucket.url("out"))
        publish(parts, bucket.url("out"))

    bucket.put(key)
    with pytest.raises(FileExistsError, match="already exists"):
        run()
    assert bucket.contents() == [key]


def test_output_can_be_published_to_a_file_url(parts: Path, tmp_path: Path) -> None:
    url = f"file://{tmp_path}/out"
    require_available(url)
    assert not (tmp_path / "out").exists()
    publish(parts, url)
    assert digests(url) == digests(str(parts))


def test_verify_lists_the_objects_that_a_job_did_not_count(bucket: Bucket) -> None:
    bucket.put("in/a", "in/deep/b", "in/.hidden", "in/_temporary/0/a")
    assert bucket.glob("in/**") == ["in/a", "in/deep/b"]
    for seconds, kind in ((-3600, "later"), (3600, "unclear")):
        found = uncounted.find(bucket.url("in/**"), [bucket.url("in/a")], time.time() + seconds)
        assert found == {bucket.url("in/deep/b"): kind}
