"""Describe faultline's public interface, in the format of released.txt.

To record a release, run this file in that release's checkout, with `PYTHONPATH=.`. Each line has a
kind, a name and a list of facts. A fact is one of these:

    NAME         an option, parameter, setting or key exists
    --NAME=      the option takes a value
    NAME=VALUE   it exists, and has this default (for a key, this type; for an option, this choice)
    2:NAME       it can be passed as the second positional argument
    !NAME        the caller must provide it
    +NAME        the key is always present
"""

import argparse
import dataclasses
import dis
import inspect
import json
import re
import runpy
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cache
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from pkgutil import resolve_name
from types import UnionType
from typing import (
    Literal,
    NotRequired,
    Required,
    Union,
    get_args,
    get_origin,
    get_type_hints,
    is_typeddict,
)
from unittest.mock import patch

from prometheus_client.parser import text_string_to_metric_families

from faultline import program, results
from faultline.all_commands import COMMANDS
from faultline.course.experiments import experiment_result, experiment_runner
from faultline.dashboard import metrics
from faultline.dashboard.web_app import Dashboard
from faultline_common.old_names import MOVED
from provision.inventory import fields, schema
from provision.inventory.programs import ProgramKeys
from tests.dashboard.test_metrics import STATUS
from wc.cli.main import COMMANDS as HOST_COMMANDS
from wc.protocol.host_settings import HostSettings

TABLES = schema.TABLES | {"hosts": schema.Host, "programs": ProgramKeys}
PACKAGES = ("cgroups", "faultline", "provision", "wc")
#: The modules that parse the command line of a documented program.
PARSERS = (
    "faultline.testing.chaos.cuts.__main__",
    "wc.cli.main",
    "wc.driver.__main__",
    "wc.mapreduce.__main__",
    "wc.worker.__main__",
)
#: The names that the manual and the labs use, besides those in docs/reference/python.md.
OTHER_NAMES = {
    "faultline.course.experiments.arm": "Arm",
    "faultline.course.experiments.lab.LabCluster": (
        "cluster explain fab long_text seconds stream text timed_job"
    ),
    "faultline.course.experiments.model": "Arms experiment",
    "faultline.course.experiments.theory": "HIGHER LOWER about figure ratio",
    "faultline.program": "commands install",
    "faultline.pytest_plugin": "faultline_cluster",
    "wc.crdt.pn_counter": "Dot PNCounter.merge PNCounter.value apply retract",
}
#: The documented classes that users create. They only receive instances of the other classes.
CONSTRUCTED = ("Cluster", "Dot", "Error", "History")
PROTOCOLS = ("__bool__", "__enter__", "__exit__", "__iter__", "__len__")
JSON_TYPES = {
    bool: "boolean",
    int: "number",
    float: "number",
    str: "string",
    list: "array",
    tuple: "array",
    Sequence: "array",
    dict: "object",
    Mapping: "object",
}


def breaks(released, current):
    """Compare two lists of facts, and return the changes that could break a user's program."""
    offered = set(current)
    offered |= {fact.partition("=")[0] for fact in current if not fact.endswith("=")}
    lost = [fact for fact in released if not fact.startswith("!") and fact not in offered]
    demanded = [fact for fact in current if fact.startswith("!") and fact not in released]
    return [f"lost {fact}" for fact in lost] + [f"requires {fact[1:]}" for fact in demanded]


def as_word(value):
    """Return a value as JSON without any spaces."""
    return json.dumps(value, separators=(",", ":"), default=str).replace(" ", r"\u0020")


def with_default(name, default):
    """Return the fact for an optional name. None and other placeholders are not defaults."""
    if isinstance(default, str | int | float) and default != argparse.SUPPRESS:
        return f"{name}={as_word(default)}"
    return name


@cache
def fab_contexts():
    return {context.name: context for context in program.commands().to_contexts()}


def fab_options(command):
    context = fab_contexts()[command]
    for flag, argument in context.flags.items():
        yield f"{flag}=" if argument.takes_value else flag
    for position, argument in enumerate(context.positional_args, 1):
        yield f"{position}:{argument.name}"


def result_names(command):
    names = re.findall(r"\w+", COMMANDS[command].body.__annotations__["return"])
    types = [getattr(results, name) for name in names if name in results.__all__]
    return [name for name in results.__all__ if getattr(results, name) in types]  # with aliases


def alternatives(hint):
    """Return the types of which a value with this annotation must have one."""
    origin = get_origin(hint)
    if origin in (Union, UnionType, Required, NotRequired, Iterator):
        return [option for argument in get_args(hint) for option in alternatives(argument)]
    if origin is Literal:
        return [type(value) for value in get_args(hint)]
    return [hint]


def json_type(hint):
    return "object" if is_typeddict(hint) else JSON_TYPES.get(get_origin(hint) or hint)


def declared_keys(hint, path):
    """Yield (path, fact) for the keys of a type and its nested types. `*` stands for any key."""
    for option in alternatives(hint):
        if is_typeddict(option):
            for key, value in get_type_hints(option, include_extras=True).items():
                for fact in key_facts(option, key, value):
                    yield path, fact
                yield from declared_keys(value, f"{path}.{key}")
        elif json_type(option) == "object":
            yield from declared_keys(get_args(option)[1], f"{path}.*")
        elif json_type(option) == "array":
            yield from declared_keys(get_args(option)[0], path)


def key_facts(record, key, hint):
    for option in alternatives(hint):
        if name := json_type(option):
            yield f"{key}={name}"
        elif option is not type(None):
            yield key
    # `__required_keys__` overlooks these markers if the module postpones its annotations.
    marker = get_origin(hint)
    if marker is Required or (key in record.__required_keys__ and marker is not NotRequired):
        yield f"+{key}"


@cache
def keys_by_path():
    """Describe the results of `fab`, and the replies of `python -m wc`."""
    types = [(name, getattr(results, name)) for name in results.__all__]
    for command, requests in HOST_COMMANDS.items():
        for request in requests:
            (reply,) = get_args(request.__orig_bases__[0])
            types.append((f"wc:{command}", reply))

    facts = defaultdict(list)
    for name, hint in types:
        for path, fact in declared_keys(hint, name):
            facts[path].append(fact)
    return {**facts, "experiment": experiment_keys()}


def experiment_keys():
    """Return the keys of an experiment's result, which has no declared type."""
    result = experiment_result.ExperimentResult(
        name="a", lab="", question="", unit="s", quick=True, seed=1, runs=1, machine=""
    )
    return list(experiment_runner.as_dict(result))


@cache
def labels_by_metric():
    families = text_string_to_metric_families(metrics.text(lambda: STATUS).decode())
    samples = [sample for family in families for sample in family.samples]
    return {sample.name: ["exists", *sample.labels] for sample in samples}


@cache
def methods_by_route():
    dashboard = Dashboard(None, "token", None, lambda: True)
    return {route.path: sorted(route.methods) for route in dashboard.app.routes}


@cache
def table_fields(table):
    declared = fields.of_table(TABLES[table])
    for attribute, key in fields.declarations(HostSettings).items():
        owner, _, name = key.path.partition(".")
        if owner == table:
            declared[name] = fields.of_host_setting(key, getattr(HostSettings, attribute))
    return declared


def settings(table):
    for name, field in table_fields(table).items():
        yield with_default(name, field.default)
        if field.default is fields.REQUIRED:
            yield f"!{name}"


def accepted_values(setting, words):
    """Yield the JSON values among ``words`` that a setting accepts."""
    table, name = setting.split(".")
    for word in words:
        with suppress(ValueError):
            table_fields(table)[name].accept(json.loads(word))
            yield word


def sample_values(setting, field):
    """Return the choices, limits and examples in a setting's description, or else any value."""
    mentioned = re.findall(r'"[^" ]*"|\b\d+\b', field.allowed)
    mentioned += map(as_word, re.findall(r"\b(?:auto|\d+[KMG]i?B)\b", field.allowed))
    generic = ["true", "false", '"a"', '"/a"', '["a"]', '{"h1":"a"}']
    return list(accepted_values(setting, mentioned)) or accepted_values(setting, generic)


def module_facts(name):
    """Say whether a module exists, and whether `python -m` can run it."""
    spec = find_spec(MOVED.get(name) or MOVED.get(f"{name}.__main__", name))
    if spec is None:
        return
    yield "exists"
    if spec.submodule_search_locations:
        spec = find_spec(f"{spec.name}.__main__")
    if spec and 'if __name__ == "__main__"' in Path(spec.origin).read_text():
        yield "runs"


def module_names():
    """Yield the `python -m` programs, and the old names of modules."""
    for package in PACKAGES:
        for path in sorted(Path(package).rglob("*.py")):
            is_module = path.with_name("__init__.py").exists()
            if is_module and '\nif __name__ == "__main__"' in path.read_text():
                yield ".".join(path.with_suffix("").parts).removesuffix(".__main__")
    yield from MOVED


@cache
def parser_of(name):
    """Run a program until it is about to parse its command line, and return the parser."""
    module = import_module(name)
    stopping = patch.object(
        argparse.ArgumentParser, "parse_args", autospec=True, side_effect=SystemExit
    )
    with stopping as parse_args, suppress(SystemExit):
        if hasattr(module, "main"):
            module.main()
        else:
            runpy.run_path(module.__file__, run_name="__main__")
    return parse_args.call_args.args[0]


def program_options(name):
    module, _, command = name.partition(":")
    parser = parser_of(module)
    if command:
        parser = parser._actions[-1].choices[command]
    for action in parser._actions:
        for flag in action.option_strings or [action.metavar or action.dest]:
            yield flag if action.nargs == 0 else f"{flag}="
            yield from (f"{flag}={choice}" for choice in action.choices or ())
            if action.required:
                yield f"!{flag}"


def parameter_facts(parameters):
    parameters = [parameter for parameter in parameters if parameter.name != "self"]
    for position, parameter in enumerate(parameters, 1):
        if parameter.kind is parameter.VAR_POSITIONAL:
            yield "*"
        elif parameter.kind is parameter.VAR_KEYWORD:
            yield "**"
        else:
            if parameter.kind is not parameter.KEYWORD_ONLY:
                yield f"{position}:{parameter.name}"
            if parameter.kind is not parameter.POSITIONAL_ONLY:
                yield with_default(parameter.name, parameter.default)
            if parameter.default is parameter.empty:
                yield f"!{parameter.name}"


def python_facts(name):
    value = resolve_name(name)
    yield "exists"
    if hasattr(value, "command"):
        yield from parameter_facts(value.command.parameters.values())
    elif inspect.isfunction(value) or name.rpartition(".")[2] in CONSTRUCTED:
        yield from parameter_facts(inspect.signature(value).parameters.values())


def attributes(name):
    """Return a class's public attributes and protocols, including those that `__init__` sets."""
    owner = resolve_name(name)
    names = set(dir(owner))
    if dataclasses.is_dataclass(owner):
        names.update(field.name for field in dataclasses.fields(owner))
    for base in owner.__mro__:
        if inspect.isfunction(base.__init__):
            steps = dis.get_instructions(base.__init__)
            names.update(step.argval for step in steps if step.opname == "STORE_ATTR")
    return sorted(name for name in names if name in PROTOCOLS or not name.startswith("_"))


#: The function that returns the facts about a name, for each kind of line except `values`.
DESCRIBERS = {
    "fab": fab_options,
    "returns": result_names,
    "keys": lambda path: keys_by_path()[path],
    "route": lambda path: methods_by_route()[path],
    "metric": lambda name: labels_by_metric()[name],
    "settings": settings,
    "module": module_facts,
    "options": program_options,
    "python": python_facts,
    "attributes": attributes,
}


def documented_classes():
    """Return the members that the Python reference lists for each class."""
    page = Path("docs/reference/python.md").read_text()
    return dict(re.findall(r"<!-- generate: api (\S+)([^>]*)-->", page))


def documented_attributes(name):
    """Return the attributes that a class's docstring or the manual mentions as code."""
    texts = [path.read_text() for path in Path("docs").rglob("*.md")]
    mentioned = re.findall(r"(?:history|host|verdict|operation)\.(\w+)", " ".join(texts))
    mentioned += re.findall(r"`(\w+)", resolve_name(name).__doc__)
    return [attribute for attribute in attributes(name) if attribute in (*mentioned, *PROTOCOLS)]


def python_names():
    yield from documented_classes()
    for owner, members in (documented_classes() | OTHER_NAMES).items():
        yield from (f"{owner}.{member}" for member in members.split())
    for command in COMMANDS:
        yield f"faultline.Cluster.{command.replace('-', '_')}"
    for name in results.__all__:
        yield f"{getattr(results, name).__module__}.{name}"


def whole_interface():
    """Yield the kind, name and facts of each line of the record."""
    names_by_kind = {
        "fab": COMMANDS,
        "returns": COMMANDS,
        "keys": keys_by_path(),
        "route": methods_by_route(),
        "metric": labels_by_metric(),
        "module": module_names(),
        "options": [*PARSERS, *(f"wc.cli.main:{command}" for command in HOST_COMMANDS)],
        "python": dict.fromkeys(python_names()),
        "settings": TABLES,
    }
    for kind, names in names_by_kind.items():
        for name in names:
            yield kind, name, DESCRIBERS[kind](name)
    for table in TABLES:
        for key, field in table_fields(table).items():
            setting = f"{table}.{key}"
            yield "values", setting, sample_values(setting, field)
    for name in documented_classes():
        yield "attributes", name, documented_attributes(name)


def main():
    for kind, name, facts in whole_interface():
        if distinct_facts := dict.fromkeys(facts):
            print(kind, name, "->", *distinct_facts)


if __name__ == "__main__":
    main()
