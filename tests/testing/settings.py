"""An example user module for test_clients.py. Each import generates new random values."""

import threading
from dataclasses import dataclass
from functools import cache
from types import SimpleNamespace
from uuid import uuid4

import redis

KEY = str(uuid4())
LEVEL = DELETED = "weak"
OPTIONS = {"quorum": 1}
STATE = SimpleNamespace(quorum=1, mutex=threading.Lock())
UNSET = object()
PLACEHOLDER = None
DB = redis.Redis(db=1)
LOCK = DB.lock(str(uuid4()))


class Store:
    prefix = str(uuid4())

    def __init__(self):
        self.table, self.mutex = str(uuid4()), threading.Lock()  # a lock cannot be pickled


@dataclass
class Request:
    key: str = str(uuid4())


@cache
def run_id():
    return str(uuid4())


def returning(value):
    return lambda: value


def is_unset(value=UNSET):
    return value is UNSET


STORE, closure = Store(), returning(str(uuid4()))
