"""The arguments of a suggested regression test either work when pasted, or are placeholders."""

import json
from collections import OrderedDict
from datetime import timedelta
from functools import partial, wraps

import pytest
import redis

from faultline.testing.chaos.search.argument_source import PLACEHOLDER, ArgumentSource


def client(history, host):
    pass


def without_wraps(function):
    def wrapper(*arguments):
        return function(*arguments)

    return wrapper


@without_wraps
def decorated(history, host):
    pass


class Store:
    class Model:
        pass

    def method(self, history, host):
        pass

    @staticmethod
    def static(history, host):
        pass

    @classmethod
    def of_class(cls, history, host):
        pass


def nested_client():
    def client(history, host):
        pass

    return client


STORE = Store()
BOUND = partial(client)
TEST_MODULE = {name: globals()[name] for name in ("client", "decorated", "Store", "STORE", "BOUND")}


def pasted(value, test_globals):
    source = ArgumentSource(test_globals)
    line = source.line("value", value)
    names = dict(test_globals)
    exec("\n".join([*source.imports, f"arguments = dict(\n{line}\n)"]), names)
    return names["arguments"]["value"]


@pytest.mark.parametrize(
    "test_globals",
    [TEST_MODULE, {}, {"redis": redis, "codec": json}],
    ids=["defined in the test's module", "defined elsewhere", "with modules"],
)
@pytest.mark.parametrize(
    "value",
    [
        client,
        Store,
        Store.Model,
        Store.static,
        Store.of_class,
        decorated,
        json.dumps,
        OrderedDict,
        (TimeoutError, redis.RedisError),
        {"within": 3, "clients": ["h1"]},
    ],
)
def test_an_argument_that_has_a_name_works_when_pasted(value, test_globals):
    assert pasted(value, test_globals) == value


@pytest.mark.parametrize("value", [STORE.method, BOUND])
def test_an_object_in_the_tests_module_is_used_by_name(value):
    assert pasted(value, TEST_MODULE) == value


@pytest.mark.parametrize(
    ("value", "description"),
    [
        (nested_client(), "nested_client.<locals>.client"),
        (lambda history: None, "<lambda>"),
        (partial(client, host=1), "partial(client, ...)"),
        (wraps(client)(lambda history, host: None), "client"),
        (Store().method, "Store.method"),
        (type("Queue", (), {}), "Queue"),
        (timedelta(seconds=3), "timedelta"),
        ((OSError, type("Timeout", (Exception,), {})), "(OSError, Timeout)"),
    ],
)
def test_any_other_argument_is_a_placeholder(value, description):
    line = ArgumentSource(TEST_MODULE).line("clients", value)
    assert line.startswith(f"clients={PLACEHOLDER},  # ")
    assert line.endswith(description)


def test_an_import_does_not_hide_another_name():
    source = ArgumentSource({"client": "a fixture"})
    assert PLACEHOLDER in source.line("clients", client)
    assert not source.imports
