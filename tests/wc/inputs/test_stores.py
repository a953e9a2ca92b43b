"""Listing and reading files in S3, Azure and HDFS, using mock servers."""

from __future__ import annotations

import json
import threading
import urllib.request
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs, urlsplit

import pytest
from moto.server import ThreadedMotoServer

from wc.inputs.expand import InputError, expand
from wc.inputs.split_reader import require_unchanged
from wc.inputs.storage import StorageError
from wc.jobs.job_options import Reading

#: A function that takes a request's path and query, and returns a status, headers and a body.
Answer = Callable[[str, dict[str, list[str]]], tuple[int, dict[str, str], bytes]]


@pytest.fixture
def serve() -> Iterator[Callable[[Answer], str]]:
    servers: list[ThreadingHTTPServer] = []

    def start(answer: Answer) -> str:
        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"  # HTTP/1.1 lets clients reuse connections

            def do_GET(self) -> None:
                url = urlsplit(self.path)
                status, headers, body = answer(url.path, parse_qs(url.query))
                self.send_response(status)
                for name, value in {"Content-Length": str(len(body)), **headers}.items():
                    self.send_header(name, value)
                self.end_headers()
                if self.command == "GET":
                    self.wfile.write(body)

            do_HEAD = do_GET

            def log_message(self, *_: object) -> None:
                pass

        class Server(ThreadingHTTPServer):
            request_queue_size = 1024

        servers.append(Server(("127.0.0.1", 0), Handler))
        threading.Thread(target=servers[0].serve_forever, args=(0.01,), daemon=True).start()
        return f"127.0.0.1:{servers[0].server_port}"

    yield start
    for server in servers:
        server.shutdown()
        server.server_close()


def test_s3_folder_markers_are_skipped_but_empty_files_are_not(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The S3 console creates an empty object such as `in/sub/` for each new folder."""
    server = ThreadedMotoServer(ip_address="127.0.0.1", port=0, verbose=False)
    server.start()
    host, port = server.get_host_and_port()
    try:
        for name in ("", "/in/", "/in/sub/", "/in/empty.txt", "/in/sub/a.txt"):
            data = b"a" if name.endswith("a.txt") else b""
            url = f"http://{host}:{port}/marked{name}"
            urllib.request.urlopen(urllib.request.Request(url, data, method="PUT")).close()
        for name, value in {
            "AWS_ENDPOINT_URL": f"http://{host}:{port}",
            "AWS_ALLOW_HTTP": "true",
            "AWS_ACCESS_KEY_ID": "somebody",
            "AWS_SECRET_ACCESS_KEY": "secret",
            "AWS_REGION": "us-east-1",
        }.items():
            monkeypatch.setenv(name, value)
        files = expand("s3://marked/**", Reading())
        assert [file.path for file in files] == [
            "s3://marked/in/empty.txt", "s3://marked/in/sub/a.txt"
        ]  # fmt: skip
        for file in files:
            require_unchanged(file)
    finally:
        server.stop()


def test_planning_reuses_connections_to_s3(
    serve: Callable[[Answer], str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """This test also checks that an "access denied" error says which object was affected."""
    changed = "<LastModified>2026-01-01T00:00:00Z</LastModified>"
    rows = (f"<Contents><Key>{n}.txt</Key><Size>3</Size>{changed}</Contents>" for n in range(500))
    listing = f"<ListBucketResult>{''.join(rows)}</ListBucketResult>".encode()
    connections = set()  # the server uses one thread per connection

    def answer(path: str, query: dict[str, list[str]]) -> tuple[int, dict[str, str], bytes]:
        connections.add(threading.current_thread())
        if query:
            return 200, {}, listing
        headers = {"ETag": '"e"', "Content-Range": "bytes 0-2/3"}
        headers["Last-Modified"] = "Sat, 19 Dec 2026 02:00:00 GMT"
        return 403 if path == "/denied/7.txt" else 206, headers, b"one"

    for name, value in {
        "AWS_ENDPOINT_URL": f"http://{serve(answer)}",
        "AWS_ALLOW_HTTP": "true",
        "AWS_ACCESS_KEY_ID": "somebody",
        "AWS_SECRET_ACCESS_KEY": "secret",
    }.items():
        monkeypatch.setenv(name, value)
    assert len(expand("s3://many/*.txt", Reading())) == 500
    assert len(connections) < 250
    with pytest.raises(InputError, match=r"1 of 10 inputs .*\n  s3://denied/7\.txt: .* 403"):
        expand("s3://denied/?.txt", Reading())


BLOBS = b"""<?xml version="1.0" encoding="utf-8"?><EnumerationResults><Blobs><Blob>
<Name>in/a.txt</Name><Properties><Last-Modified>Sat, 19 Dec 2026 02:00:00 GMT</Last-Modified>
<Etag>0x8DAF</Etag><Content-Length>3</Content-Length><Content-Type>text/plain</Content-Type>
</Properties></Blob></Blobs><NextMarker/></EnumerationResults>"""


def test_azure_etags_match_with_or_without_quotes(
    serve: Callable[[Answer], str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Azure puts quotes around an ETag in response headers, but not in a listing."""

    def answer(path: str, query: dict[str, list[str]]) -> tuple[int, dict[str, str], bytes]:
        if "comp" in query:
            return 200, {"Content-Type": "application/xml"}, BLOBS
        if not path.endswith("/in/a.txt"):
            return 404, {}, b""
        changed = {"ETag": '"0x8DAF"', "Last-Modified": "Sat, 19 Dec 2026 02:00:00 GMT"}
        return 206, {**changed, "Content-Range": "bytes 0-2/3"}, b"one"

    for name, value in {
        "AZURE_STORAGE_ACCOUNT_NAME": "somebody",
        "AZURE_STORAGE_ENDPOINT": f"http://{serve(answer)}/somebody",
        "AZURE_SKIP_SIGNATURE": "true",
        "AZURE_ALLOW_HTTP": "true",
    }.items():
        monkeypatch.setenv(name, value)
    [file] = expand("az://planned/in/*.txt", Reading())
    assert (file.path, file.size) == ("az://planned/in/a.txt", 3)
    require_unchanged(file)


def test_unreadable_files_and_folders_in_hdfs_are_reported(serve: Callable[[Answer], str]) -> None:
    kinds = {"a.txt": "FILE", "b.txt": "FILE", "closed": "DIRECTORY"}

    def answer(path: str, query: dict[str, list[str]]) -> tuple[int, dict[str, str], bytes]:
        path, operation = path.removeprefix("/webhdfs/v1").rstrip("/"), query["op"][0]
        if operation == "GETFILESTATUS":
            status = {"type": kinds.get(path[4:], "DIRECTORY"), "length": 3, "modificationTime": 1}
            return 200, {}, json.dumps({"FileStatus": status}).encode()
        if operation == "LISTSTATUS" and path == "/in":
            listed = [
                {"pathSuffix": name, "type": kind, "length": 3, "modificationTime": 1}
                for name, kind in kinds.items()
            ]
            return 200, {}, json.dumps({"FileStatuses": {"FileStatus": listed}}).encode()
        if operation == "OPEN" and path.endswith("a.txt"):
            return 200, {}, b"one"
        denied = {"exception": "AccessControlException", "message": f"Permission denied: {path}"}
        return 403, {}, json.dumps({"RemoteException": denied}).encode()

    server = serve(answer)
    with pytest.raises(InputError, match=r"/in/b\.txt: Permission denied: /in/b\.txt"):
        expand(f"webhdfs://{server}/in/*.txt", Reading())
    with pytest.raises(StorageError, match="Cannot list /in/closed: Permission denied"):
        expand(f"webhdfs://{server}/in/**/a.txt", Reading())
