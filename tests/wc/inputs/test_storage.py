"""Reading input from URLs, on a web server or in one of fsspec's file systems."""

from __future__ import annotations

import subprocess
import sys
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from traceback import format_exception

import fsspec
import pytest

from tests.support.netns import CHECKOUT
from wc.inputs import globs, storage
from wc.inputs.csv_reader import RecordReader
from wc.inputs.expand import InputError, expand
from wc.inputs.split_reader import InputChanged, SplitReader
from wc.jobs.job_options import Reading
from wc.jobs.manifests.manifest import Manifest
from wc.mapreduce.formats.readers import records

TEXT = b"one two three\n" * 10
SIGNED = "/a%20b.txt?v=[1]&sig=top/secret%2B*"


class Handler(BaseHTTPRequestHandler):
    """Serves a single file, with support for range requests."""

    version = "1"

    def do_HEAD(self) -> None:
        self.do_GET()

    def do_GET(self) -> None:
        if "?" in self.path and (self.path, self.command) != (SIGNED, "GET"):
            self.send_error(403, explain=self.path)
            return
        if self.path not in ("/a.txt", SIGNED):
            self.send_error(404)
            return
        begin, end = 0, len(TEXT)
        if asked := self.headers.get("Range"):
            begin, last = map(int, asked.removeprefix("bytes=").split("-"))
            end = min(end, last + 1)
        self.send_response(206 if asked else 200)
        if asked:
            self.send_header("Content-Range", f"bytes {begin}-{end - 1}/{len(TEXT)}")
        self.send_header("Content-Length", str(end - begin))
        self.send_header("Last-Modified", "Sat, 19 Dec 2026 02:00:00 GMT")
        self.send_header("ETag", f'"{self.version}"')
        self.end_headers()
        if self.command == "GET":
            self.wfile.write(TEXT[begin:end])

    def log_message(self, *_: object) -> None:
        pass


@pytest.fixture
def url() -> Iterator[str]:
    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
    yield f"http://127.0.0.1:{server.server_port}/a.txt"
    server.shutdown()
    server.server_close()


def test_a_file_on_a_web_server_can_be_read_in_splits(
    url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This test also checks the errors for a missing file and for a changed ETag."""
    manifest = Manifest(17, expand(url, Reading()))
    splits = [split for _, split in manifest.splits(1, manifest.total)]
    texts = [b"".join(SplitReader(split, Reading())) for split in splits]  # type: ignore[arg-type]
    assert len(texts) > 5
    assert b" ".join(texts).split() == TEXT.split()
    monkeypatch.setattr(Handler, "version", "2")
    with pytest.raises(InputChanged, match=r"140 bytes \(version"):
        next(SplitReader(splits[0], Reading()))  # type: ignore[arg-type]
    with pytest.raises(storage.StorageError, match=r"b\.txt: No such file"):
        expand(url.replace("a.txt", "b.txt"), Reading())


def test_a_remote_csv_file_is_split_at_record_boundaries(
    url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    record, reading = b'1,"green\n2,tea"\n', Reading("tweets-csv")
    monkeypatch.setitem(globals(), "TEXT", b"id,text\n" + record * 5)
    manifest, texts = Manifest(len(record), expand(url, reading)), []
    for _, split in manifest.splits(1, manifest.total):
        pieces = RecordReader(split, reading)  # type: ignore[arg-type]
        pieces.part()
        texts.append(b"".join(pieces))
    assert texts == [record] * 5 + [b""]


def test_a_signed_url_is_read_without_revealing_its_signature(url: str) -> None:
    """The URL is valid only for GET requests, and its query string contains glob characters."""
    link = url.replace("/a.txt", SIGNED)
    [(_, split)] = Manifest(1000, expand(link, Reading())).splits(1, 1)
    assert b"".join(SplitReader(split, Reading())) == TEXT  # type: ignore[arg-type]
    [(key, text)] = records(split, "file")
    assert text == TEXT.decode()
    assert globs.matcher(key)(link)
    assert not globs.matcher(key)(f"{link}2")
    with pytest.raises(storage.StorageError, match=r"403 Forbidden\. .* expired") as caught:
        expand(f"{link}2", Reading())
    assert "secret" not in "".join([key, split.describe(), *format_exception(caught.value)])


@pytest.mark.parametrize("login", ["ann:secret", "secret"])
def test_the_password_in_an_existing_job_is_not_revealed(url: str, login: str) -> None:
    link = url.replace("//", f"//{login}@")
    [(_, split)] = Manifest(1000, expand(link, Reading())).splits(1, 1)
    [(key, text)] = records(split, "file")
    assert text == TEXT.decode()
    assert globs.matcher(key)(link)
    with pytest.raises(storage.StorageError) as caught:
        expand(f"http://{login}@127.0.0.1:1/a.txt", Reading())
    assert "secret" not in "".join([key, split.describe(), *format_exception(caught.value)])


#: A program that reads a URL, and exits while the storage client's thread is running Python code.
EXIT_DURING_CALLBACK = """
import sys, threading, time, types
from fsspec.asyn import get_loop
from wc.inputs import storage

class Late:
    def __del__(self, sleep=time.sleep):
        sleep(0.5)

def slowly(*given, **options):
    schedule(*given, **options)
    if threading.current_thread() is not threading.main_thread():
        time.sleep(0.2)

loop = get_loop()
schedule, loop.call_soon_threadsafe = loop.call_soon_threadsafe, slowly
sys.modules["late"] = types.ModuleType("late")
sys.modules["late"].last = Late()  # slows down the interpreter's shutdown
assert storage.open_file(sys.argv[1]).read(3) == b"one"
"""


def test_a_program_exits_cleanly_right_after_reading_a_url(url: str) -> None:
    subprocess.run(
        [sys.executable, "-c", EXIT_DURING_CALLBACK, url], cwd=CHECKOUT, check=True, timeout=60
    )


def test_a_glob_is_expanded_in_an_fsspec_file_system() -> None:
    system = fsspec.filesystem("memory")
    for name, text in {"a.txt": b"a", "b.txt": b"", "c.md": b"c", "d.txt": b"PK\3\4"}.items():
        system.pipe_file(f"/in/{name}", text)
    assert [file.path for file in expand("memory://in/[ab].txt", Reading())] == [
        "memory:///in/a.txt", "memory:///in/b.txt"
    ]  # fmt: skip
    with pytest.raises(InputError, match=r"d\.txt is a zip archive"):
        expand("memory://in/*.txt", Reading())


@pytest.mark.parametrize("scheme", ["", "file://", "memory://"])
def test_a_glob_matches_the_same_files_with_any_url_scheme(tmp_path: Path, scheme: str) -> None:
    for name in ("a1", "a[1]", ".hidden", ".old/a1", "lab[2]/b", "lab2/c"):
        with fsspec.open(f"{scheme}{tmp_path}/{name}", "w") as file:
            file.write("x")
    for pattern, names in {
        "**/*": ["a1", "a[1]", "lab2/c", "lab[2]/b"],
        ".*/*": [".old/a1"],
        "a[1]": ["a[1]"],
        "a[[]1]": ["a[1]"],
        "lab[[]2]/*": ["lab[2]/b"],
    }.items():
        files = expand(f"{scheme}{tmp_path}/{pattern}", Reading())
        assert [file.path for file in files] == [f"{scheme}{tmp_path}/{name}" for name in names]


def test_a_web_server_cannot_be_listed(url: str) -> None:
    with pytest.raises(storage.StorageError, match=r"cannot be listed .* a single input file"):
        expand(url.replace("a.txt", "*.txt"), Reading())


def test_an_unknown_url_scheme_is_reported() -> None:
    with pytest.raises(storage.StorageError, match="ftps://x/y: Protocol not known: ftps"):
        storage.open_file("ftps://x/y")
