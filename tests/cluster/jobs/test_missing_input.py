"""Telling a missing directory of input from a few deleted files."""

import pytest

from faultline.cluster.jobs.inputs.missing_input import emptied_directories
from wc.jobs.spec import JobSpec


def risks(gone, remaining, *, shared):
    """Return the risks if h1 counted a file that is now gone, and h2 still has another file."""
    spec = JobSpec("job", "/**", "whitespace", "strict", 1, 1, ("h1", "h2"), shared, 1.0)
    return emptied_directories(spec, {"h1": [gone]}, {"h2": [remaining]})


def test_a_directory_can_be_missing_on_one_host_only():
    (risk,) = risks("/logs/a", "/logs/a", shared=False)
    assert "/logs/ on h1" in risk.cause


@pytest.mark.parametrize(
    ("remaining", "is_missing"),
    [("/in/x/b", False), ("/in/x/deep/b", False), ("/in/b", True), ("/in/xy/b", True)],
)
def test_only_a_file_in_or_below_a_directory_shows_that_it_exists(remaining, is_missing):
    assert bool(risks("/in/x/a", remaining, shared=True)) == is_missing


def test_a_bucket_is_the_same_on_every_host():
    assert not risks("s3://bucket/a", "s3://bucket/b", shared=False)


def test_the_signature_of_a_url_is_not_shown():
    (risk,) = risks("https://example.com/a?key=secret/more", "/in/b", shared=True)
    assert "secret" not in risk.cause
