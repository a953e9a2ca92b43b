"""When the dashboard reads a job's most frequent words, and which job it shows them for."""

import pytest

from faultline.cluster.wc_client.job_hosts import HostError
from faultline.dashboard.frequent_words import CountsVersion, FrequentWords, JobId, WordList

BOOKS = JobId("books", created=1.0)


class Replica:
    """A replica whose reads advance a fake clock."""

    def __init__(self):
        self.now = 0.0
        self.frequent = FrequentWords(self._read, clock=lambda: self.now)

    def _read(self, _version):
        self.now += self.read_seconds
        if self.words is None:
            raise HostError("h1", "timed out")
        return WordList(host="h1", applied=1, digest="", at=0, words=[(w, 1) for w in self.words])

    def change_to(self, words, *, job=BOOKS, read_seconds=0.0, has_ended=False):
        """Give the replica new words, or None to fail, and return what the dashboard then shows."""
        self.words = words
        self.read_seconds = read_seconds
        self.frequent.refresh(CountsVersion(job, has_ended, {"h1": str(words)}))
        top = self.frequent.list_of(job)
        return top and [word for word, _ in top["words"]]


@pytest.fixture
def replica():
    return Replica()


@pytest.fixture
def large_job(replica):
    replica.change_to(["first"], read_seconds=6)
    replica.change_to(["old"], read_seconds=6)
    return replica


@pytest.mark.parametrize("slow_result", [["old"], None], ids=["slow", "timed out"])
def test_one_slow_read_does_not_delay_the_next(replica, slow_result):
    replica.change_to(slow_result, read_seconds=6)
    assert replica.change_to(["new"]) == ["new"]


def test_a_large_job_is_read_less_often_but_at_least_every_20_seconds(large_job):
    large_job.now += 19
    assert large_job.change_to(["new"]) == ["old"]
    large_job.now += 1
    assert large_job.change_to(["new"]) == ["new"]


@pytest.mark.parametrize("change", [{"has_ended": True}, {"job": JobId("tweets", 2.0)}])
def test_the_words_are_read_as_soon_as_a_job_starts_or_ends(large_job, change):
    assert large_job.change_to(["new"], **change) == ["new"]


@pytest.mark.parametrize("job", [JobId("tweets", 2.0), JobId("books", 2.0)])
def test_a_new_job_inherits_no_word_from_the_previous_one(replica, job):
    replica.change_to(["zebra"])
    assert replica.change_to(None, job=job) is None
    assert replica.frequent.word_of(job) is None

    replica.change_to(["other", "zebra"], job=job)
    assert replica.frequent.word_of(job) == "other"


def test_the_counted_word_stays_until_it_drops_out_of_the_list(replica):
    for words, counted in ((["a", "b"], "a"), (["b", "a"], "a"), (["b", "c"], "b")):
        replica.change_to(words)
        assert replica.frequent.word_of(BOOKS) == counted


def test_a_long_word_is_cut_with_a_mark_but_counted_whole(replica):
    word = "\N{ZEBRA FACE}" * 61
    assert replica.change_to([word]) == [f"{word[:60]}..."]
    assert replica.frequent.word_of(BOOKS) == word
