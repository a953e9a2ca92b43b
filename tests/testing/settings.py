"""An example user module for test_clients.py. Each import generates new random values."""

import threading
from dataclasses import dataclass, field
from functools import cache
from types import SimpleNamespace
from uuid import uuid4

import redis

KEY = str(uuid4())
LEVEL = DELETED = "weak"
OPTIONS = {"quorum": 1}
STATE = SimpleNamespace(quorum=1, mutex=threading.Lock())  # a lock cannot be pickled
STATE.links = {(left, right) for left in "abc" for right in "xyz"}  # in no fixed order
UNSET = object()
PLACEHOLDER = None
DB = redis.Redis(db=1)


class Store:
    prefix = str(uuid4())


@dataclass
class Request:
    key: str = str(uuid4())
    tags: list[str] = field(default_factory=list)


@cache
def run_id():
    return str(uuid4())


def returning(value):
    return lambda: value


def is_unset(value=UNSET):
    return value is UNSET


closure = returning(str(uuid4()))
