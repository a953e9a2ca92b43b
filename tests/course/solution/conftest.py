from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from faultline.course.solution.tweets import make_data
from tests.course.grader.planted import copy_with_edits
from tests.support.netns import CHECKOUT, netns_cluster

#: The inventories of the clusters whose hosts may still run an edited solution.
PROVISIONED_WITH_EDITS: set[Path] = set()


@contextmanager
def solution_cluster(folder, source, edits=(), **settings):
    """Yield a provisioned cluster that runs a copy of one of the solutions in labs/."""
    folder = copy_with_edits(CHECKOUT / "labs" / source, folder / "solution", edits)
    with netns_cluster(folder, solution=settings, workers={"per_host": 1}) as cluster:
        cluster.fab("provision")
        yield cluster


@contextmanager
def edited(cluster, name, old, new, code=0):
    """Provision an edit of the solution, and yield the output. Then restore the original."""
    path = cluster.path.with_name(name)
    original = path.read_text()
    assert original.count(old) == 1
    path.write_text(original.replace(old, new))
    PROVISIONED_WITH_EDITS.add(cluster.path)
    try:
        done = cluster.fab("provision", code=code)
        yield done.stdout + done.stderr
    finally:
        path.write_text(original)


@pytest.fixture(scope="session")
def public():
    """A directory that the workers can read, with nine files of tweets in tweets/."""
    with TemporaryDirectory(prefix="faultline-", dir="/var/tmp") as name:
        Path(name).chmod(0o755)
        make_data(Path(name, "tweets"), [5] * 9)
        yield Path(name)


@pytest.fixture
def tweets(public):
    return f"{public}/tweets/*.csv"
