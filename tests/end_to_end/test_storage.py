"""Inputs and outputs in an object store: a real server of S3, in the network of the hosts."""

from __future__ import annotations

import gzip
import json
import os
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest

from tests.end_to_end.conftest import Corpus
from tests.end_to_end.support import admin, answer_of, applied, count_of, same, start, until
from tests.netns import CHECKOUT, TestCluster, netns_cluster, poll

pytestmark = pytest.mark.cluster
PORT = 9000
#: Run inside the namespace: puts files given as JSON, or prints those below a URL.
CLIENT = """
import json, sys
from wc.inputs import storage
system, _ = storage.filesystem("s3://data")
for path, text in json.load(sys.stdin).items():
    system.pipe_file(path, text.encode("latin-1"))
if sys.argv[1:]:
    names = system.find(sys.argv[1])
    print(json.dumps({name: system.cat_file(name).decode("latin-1") for name in names}))
"""


@dataclass
class Store:
    """A server with one bucket, `data`, which forgets everything when it ends."""

    namespace: str
    environment: dict[str, str]
    files: dict[str, bytes] = field(default_factory=dict)
    server: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        address = self.environment["AWS_ENDPOINT_URL"].split("/")[2].split(":")[0]
        self.server = self._inside(
            "-m", "moto.server", "-H", address, "-p", str(PORT), stderr=subprocess.DEVNULL
        )
        make = f"""
import urllib.request as u
u.urlopen(u.Request("{self.environment["AWS_ENDPOINT_URL"]}/data", method="PUT"))
"""
        poll(lambda: self._inside("-c", make, stderr=subprocess.DEVNULL).wait() == 0)
        self.put(self.files)

    def stop(self) -> None:
        if self.server:
            self.server.kill()
            self.server.wait()

    def put(self, files: dict[str, bytes]) -> None:
        self.files |= files
        self.ask({name: content.decode("latin-1") for name, content in files.items()})

    def ask(self, files: dict[str, str], *words: str) -> dict[str, str]:
        client = self._inside("-c", CLIENT, *words, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        out, _ = client.communicate(json.dumps(files).encode(), timeout=60)
        assert client.returncode == 0
        return dict(json.loads(out or "{}"))

    def _inside(self, *words: str, **given: Any) -> subprocess.Popen[bytes]:
        command = ["ip", "netns", "exec", self.namespace, sys.executable, *words]
        environment = os.environ | self.environment
        return subprocess.Popen(command, env=environment, cwd=CHECKOUT, **given)


@pytest.fixture(scope="module")
def stored(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[TestCluster, Store]]:
    """A cluster whose hosts know how to get into a store in their network."""
    folder = tmp_path_factory.mktemp("stored")
    with netns_cluster(folder, workers={"per_host": 2, "lease_seconds": 2}) as cluster:
        host = cluster.inventory.host("h1")
        environment = {
            "AWS_ACCESS_KEY_ID": "somebody",
            "AWS_SECRET_ACCESS_KEY": "of-nobodys-business",
            "AWS_REGION": "us-east-1",
            "AWS_ENDPOINT_URL": f"http://{host.address}:{PORT}",
            "AWS_ALLOW_HTTP": "true",
        }
        credentials = folder / "credentials"
        credentials.write_text("".join(f"{name}={value}\n" for name, value in environment.items()))
        cluster.edit(
            lambda document: document.setdefault("job", {}).update(credentials="credentials")
        )
        assert "chmod 600" in cluster.fab("provision", code=2).stderr
        credentials.chmod(0o600)
        shown = cluster.fab("provision", "--diff")
        assert "nobodys-business" not in shown.stdout + shown.stderr
        store = Store(cluster.inventory.namespace(host), environment)
        store.start()
        try:
            yield cluster, store
        finally:
            store.stop()


def test_words_are_counted_while_the_store_dies(
    stored: tuple[TestCluster, Store], bible: Corpus
) -> None:
    """Given files of which one is compressed, and a store that is killed in mid-job, and back after
    a while. Expect every word to be counted once, and a changed file to be noticed."""
    cluster, store = stored
    texts = {f"data/bible/{path.name}": path.read_bytes() for path in bible.files}
    first = next(iter(texts))
    store.put({**texts, first: gzip.compress(texts[first])})
    process = start(
        cluster, "--input", "s3://data/bible/*.txt", "--name", "stored", "--split-size", "256KiB",
        "--json", "--top", "all",
    )  # fmt: skip
    until(lambda: applied(admin(cluster, "h2"), "stored", "h2"))
    store.stop()
    store.start()
    answer = answer_of(process)
    assert answer["complete"]
    assert same(count_of(answer), bible.counts)
    assert cluster.json("verify", "--job", "stored")["verdict"] == "valid"
    store.put({"data/bible/1.txt": b"something else"})
    found = cluster.json("verify", "--job", "stored", code=2)
    assert "s3://data/bible/1.txt has changed since it was counted" in found["reason"]
    answer = cluster.json("start-job", "--update", "--name", "stored", "--top", "all")
    changed = Counter(texts["data/bible/1.txt"].decode().split())
    assert same(count_of(answer), bible.counts - changed + Counter(["something", "else"]))


def test_map_reduce_from_a_store_into_it(stored: tuple[TestCluster, Store], tmp_path: Path) -> None:
    cluster, store = stored
    texts = {f"data/in/{number}.txt": b"%d\nall\n" % number * 3 for number in range(5)}
    store.put(texts)
    app = CHECKOUT / "apps/sort.py"
    given = ("--engine", "cluster", "--app", str(app), "--reduces", "2", "--name", "mr-stored")
    given = (*given, "--input", "s3://data/in/*", "--output", "s3://data/out")
    # If the upload fails, expect the same command to finish it later.
    store.put({"data/out/part-00001": b"from another job"})
    failed = cluster.json("map-reduce", *given, code=2)["error"]["message"]
    assert "part-00001" in failed
    assert "--name mr-stored" in failed
    store.put({"data/out/part-00001": b""})
    answer = cluster.json("map-reduce", *given)
    assert answer["lines"] == 30
    found = store.ask({}, "data/out")
    assert {key for key in found if "_CONTENTS" not in key} == {
        "data/out/_SUCCESS",
        "data/out/part-00000",
        "data/out/part-00001",
    }
    lines = sorted("".join(found.values()).splitlines())
    assert lines == sorted(b"".join(texts.values()).decode().splitlines())
    assert cluster.json("verify", "--job", "mr-stored")["verdict"] == "valid"
    refused = cluster.json("map-reduce", *given, code=2)["error"]["message"]
    assert "--output s3://data/out already exists" in refused


def test_what_a_store_says_is_passed_on(stored: tuple[TestCluster, Store]) -> None:
    cluster, _ = stored
    for url, reason in (
        ("s3://data/no/*", "No files match s3://data/no/*"),
        ("s3://nobodys/x.txt", "s3://nobodys/x.txt"),
        ("ftps://data/x", "ftps://data/x: Protocol not known: ftps"),
    ):
        error = cluster.json("start-job", "--input", url, code=2)["error"]["message"]
        assert reason in error
        assert "StorageError" not in error
