"""Run jobs on workers that share nothing with the controller but an object store."""

from contextlib import closing

import boto3
import pytest
from moto.server import ThreadedMotoServer

from tests.wc.mapreduce.clusters import SETTINGS, Cluster
from tests.wc.mapreduce.project import REDUCE, write

pytestmark = pytest.mark.cluster


@pytest.fixture
def store(monkeypatch):
    server = ThreadedMotoServer(ip_address="127.0.0.1", port=0, verbose=False)
    server.start()
    variables = {
        "AWS_ENDPOINT_URL": "http://{}:{}".format(*server.get_host_and_port()),
        "AWS_ALLOW_HTTP": "true",
        "AWS_ACCESS_KEY_ID": "test",
        "AWS_SECRET_ACCESS_KEY": "test",
        "AWS_DEFAULT_REGION": "us-east-1",
    }
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
        monkeypatch.setitem(SETTINGS, name, value)
    yield boto3.Session().resource("s3").create_bucket(Bucket="shuffle")
    server.stop()


def test_intermediate_files_pass_through_the_store(store, tmp_path):
    # Given an app that logs its records, and fails if map output is in the controller's directory
    store.put_object(Key="text", Body=b"a\nb\na\nc\nd\na\n")
    first = f"""
import glob
def map(place, line):
    with open("{tmp_path}/seen", "a") as log:
        log.write(line)
    yield line, 1
def reduce(word, counts):
    assert not glob.glob("{tmp_path}/cluster/one/.words*/0")
    yield sum(counts)
"""
    second = f"reader = 'fields'\ndef map(place, fields): yield fields[1], 1\n{REDUCE}"
    write(tmp_path, {"one.py": first, "two.py": second})
    # If a two-step job writes to the store
    with closing(Cluster("dask", tmp_path / "cluster")) as cluster:
        cluster.start()
        cluster.add_worker("worker")
        for name, source, output in (("one", "text", "words"), ("two", "words", "totals")):
            options = ("--output", f"s3://shuffle/{output}", "--maps", "3", "--reduces", "2")
            cluster.submit(name, tmp_path / f"{name}.py", f"s3://shuffle/{source}", *options)
            cluster.finish(name)
    # Expect the right result, no repeated map tasks, and no leftovers
    found = {item.key: item.get()["Body"].read() for item in store.objects.all()}
    totals = found["totals/part-00000"] + found["totals/part-00001"]
    assert sorted(totals.splitlines()) == [b"1\t3", b"3\t1"]
    assert sorted((tmp_path / "seen").read_text()) == list("aaabcd")
    records = {"_CONTENTS-2-parts-16-bytes", "_CONTENTS-2-parts-8-bytes"}
    names = {key.partition("/")[2] for key in found}
    assert names == {"", "_SUCCESS", "part-00000", "part-00001", *records}
