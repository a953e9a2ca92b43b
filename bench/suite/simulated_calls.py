"""Simulate six clients that call a queue or a bank, through outages and with planted bugs."""

from __future__ import annotations

import copy
import heapq
import itertools
from collections import defaultdict
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from random import Random
from typing import Any, NamedTuple

from faultline.history.fresh_keys import FreshKeys
from faultline.history.operation import CALL, OK, UNKNOWN, Operation
from faultline.models import Queue

CLIENTS = 6
ACCOUNTS = "abcde"
#: The average time that a request or a reply takes, and how long a client waits, in seconds.
LATENCY = 0.005
TIMEOUT = 0.5
#: An outage lasts for two seconds, and starts after one to three seconds of calm.
OUTAGE_SECONDS = 2.0
CALM_SECONDS = (1.0, 3.0)
OUTAGES = ("requests are lost", "replies are lost", "the server is paused", "half are cut off")
#: A method's name and its arguments.
Request = tuple[str, tuple[object, ...]]


class Bank:
    def __init__(self) -> None:
        self.balances = dict.fromkeys(ACCOUNTS, 20)

    def transfer(self, source: str, target: str, amount: int) -> bool:
        if self.balances[source] < amount:
            return False
        self.balances[source] -= amount
        self.balances[target] += amount
        return True

    def read(self) -> dict[str, int]:
        return dict(self.balances)


class DataType(NamedTuple):
    """A model, the requests in one iteration of its client, and how a bug damages its state."""

    model: type
    iteration: Callable[[Random, str], list[Request]]
    damage: Callable[[Any], None]


def _put_and_get(_: Random, value: str) -> list[Request]:
    return [("put", (value,)), ("get", ())]


def _transfer_and_read(rng: Random, _: str) -> list[Request]:
    source, target = rng.sample(ACCOUNTS, 2)
    return [("transfer", (source, target, rng.randint(1, 9))), ("read", ())]
