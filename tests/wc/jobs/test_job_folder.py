"""A job is written to a host's disk in two steps: it is prepared, and then activated."""

from contextlib import closing

import pytest

from wc.jobs.job_folder import JobFolder
from wc.jobs.manifests.manifest import InputFile, Manifest
from wc.jobs.spec import JobSpec, SpecError
from wc.jobs.wakeup_pipe import WakeupPipe

MANIFEST = Manifest(100, [InputFile("/in/a", 10, 1, "", False)])


def spec(created):
    """Return a job specification. Its creation time identifies the controller that submitted it."""
    return JobSpec("job", "/in/*", "whitespace", "strict", 100, 1, ("h1",), True, created)


@pytest.fixture
def folder(tmp_path):
    return JobFolder(tmp_path / "job")


@pytest.fixture
def wakeup(tmp_path):
    with closing(WakeupPipe(tmp_path)) as pipe:
        yield pipe


def test_the_driver_sees_a_prepared_job_only_after_it_is_activated(folder, wakeup):
    folder.prepare(spec(1.0), MANIFEST)
    assert not wakeup.wait(0)
    assert folder.spec() is None

    folder.activate(created=1.0)
    assert wakeup.wait(0)
    assert folder.spec() == spec(1.0)
    assert folder.manifest().total == MANIFEST.total


def test_a_job_can_be_prepared_and_activated_in_one_call(folder, wakeup):
    folder.prepare(spec(1.0), MANIFEST, activate=True)
    assert wakeup.wait(0)
    assert folder.spec() == spec(1.0)
    assert folder.manifest().total == MANIFEST.total


def test_a_job_can_be_activated_only_by_the_controller_that_prepared_it_last(folder):
    folder.prepare(spec(1.0), MANIFEST)
    folder.prepare(spec(2.0), MANIFEST)
    with pytest.raises(SpecError, match="another controller"):
        folder.activate(created=1.0)
    folder.activate(created=2.0)
    folder.activate(created=2.0)  # activation is idempotent
    assert folder.spec() == spec(2.0)


@pytest.mark.parametrize("activate", [False, True])
def test_an_active_job_cannot_be_prepared_again(folder, activate):
    folder.prepare(spec(1.0), MANIFEST, activate=True)
    with pytest.raises(SpecError, match="again to attach"):
        folder.prepare(spec(2.0), Manifest(100, []), activate=activate)
    assert folder.spec() == spec(1.0)
    assert folder.manifest().total == MANIFEST.total


@pytest.mark.cluster
@pytest.mark.parametrize(
    ("stdin", "message"),
    [
        ("[", "Standard input .*JSON"),
        ("[1]", "Standard input .*JSON object .*spec and files"),
        ('{"files": []}', "Standard input .*JSON object .*spec and files"),
        ('{"spec": {}, "files": []}', "Invalid job specification: .*missing .*name"),
    ],
)
def test_the_prepare_command_writes_nothing_if_the_request_is_invalid(make_stepped, stdin, message):
    cluster = make_stepped(nodes=1)
    with pytest.raises(AssertionError, match=f"^{message}"):
        cluster.ask(cluster.node("h1"), "prepare", "--activate", stdin=stdin)
    assert not list(cluster.node("h1").folder.glob("jobs/*/*"))
