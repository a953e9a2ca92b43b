"""Helpers for a counter whose splits all come from h1.

Split n contains one word 10 ** (n - 1) times, so each digit of the total shows how often a split
was counted. For example, 1011 stands for splits 1, 2 and 4.
"""

from contextlib import contextmanager
from unittest.mock import patch

from wc.counts.delta import pack
from wc.crdt.compaction import compact
from wc.crdt.counter_keys import CounterKeys
from wc.crdt.merged_view import View

HOSTS = ("h1", "h2", "h3")
ORIGINS = ("h1",)
KEYS = CounterKeys("job")


def deltas(*seqs):
    return {seq: pack({"the": 10 ** (seq - 1)}) for seq in seqs}


def corrupted(packed):
    return packed[:-1] + bytes([packed[-1] ^ 1])


def value(store):
    """Return a replica's count of "the"."""
    view = View(HOSTS)
    view.read(store)
    return view.tally.get("the")


def values(counter):
    return list(counter.ask_all(value).values())


def compact_all(counter):
    return [compact(counter, host, ORIGINS) for host in HOSTS]


@contextmanager
def before_calling(owner, name, event):
    """Run ``event`` just before the block first calls a method, as another process might."""
    method = getattr(owner, name)
    pending = [event]

    def interrupted(*arguments):
        if pending:
            pending.pop()()
        return method(*arguments)

    with patch.object(owner, name, interrupted):
        yield
    assert not pending, f"{name} was never called"
