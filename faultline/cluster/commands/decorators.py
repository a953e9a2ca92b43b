"""Decorators for declaring commands.

A command is a typed method of `faultline.Cluster` that validates its arguments and calls an
operation. Operations are imported lazily, because importing all of them takes longer than running
most commands.

Each parameter becomes a `fab` option with the same name and default, and takes its help from the
annotation. Parameters before `*` are positional. Shared options are grouped in a TypedDict.
The options of jobs are declared in wc/jobs/job_options.py, because the hosts need them too.

Annotations are read at runtime, so command modules must not postpone their evaluation.
"""

import inspect
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import wraps
from typing import Concatenate, cast

from faultline.cluster.commands.command import Command, Commands, Error
from faultline_common.reporting.result import Result

#: The options that only work with one kind of process, and that process.
_PROCESS_OF_OPTION = {"worker": "worker", "primary": "redis", "every": "redis", "off": "redis"}


def command[Group: Commands, **P, Data: Mapping[str, object]](
    body: Callable[Concatenate[Group, P], Result[Data]],
) -> Callable[Concatenate[Group, P], Data]:
    """Declare a method as a command.

    When called from Python, the command returns its result data. It raises `Error` if it fails.
    """
    declaration = Command(body, name=body.__name__.replace("_", "-"), doc=body.__doc__ or "")

    @wraps(body)
    def method(self: Group, /, *args: P.args, **kwargs: P.kwargs) -> Data:
        __tracebackhide__ = True  # pytest then shows the caller's line

        # Raise TypeError if there are too many positional arguments, as a normal call would.
        inspect.signature(body).bind_partial(self, *args)

        # Give the positional arguments their names, because `_call` takes a dictionary of options.
        positional_options = dict(zip(declaration.parameters, args, strict=False))
        return cast(Data, self._call(declaration.name, positional_options | kwargs))

    method.command = declaration  # type: ignore[attr-defined]
    return method


def command_of(method: Callable[..., object]) -> Command:
    """Return the declaration behind a method that has been decorated with `command`."""
    declaration: Command = method.command  # type: ignore[attr-defined]
    return declaration


def own_process[Method: Callable[..., object]](method: Method) -> Method:
    """Declare that a command must run in a separate process.

    Use this for commands that fork, handle signals or start programs.
    """
    command_of(method).own_process = True
    return method


def no_cluster[Method: Callable[..., object]](method: Method) -> Method:
    """Declare that a command does not use an inventory."""
    command_of(method).no_cluster = True
    return method


def asks_every_host[Method: Callable[..., object]](method: Method) -> Method:
    """Declare that a command needs every host's agent, so that `fab` can start them early."""
    command_of(method).asks_every_host = True
    return method


def alias[Method: Callable[..., object]](
    method: Method, name: str, *, process: str, example: str
) -> Method:
    """Declare a shorthand for calling `method` with `--process PROCESS`."""
    original = command_of(method)
    declaration = _alias_declaration(original, name, process, example)

    @wraps(method)
    def shorthand(self: Commands, /, **options: object) -> object:
        __tracebackhide__ = True
        if "process" in options:
            raise Error(f"{name} does not take a process name. Use `{original.name}` instead.")
        return method(self, process=process, **options)

    # Make `help()` describe the alias rather than the original command.
    shorthand.__name__ = name.replace("-", "_")
    shorthand.__doc__ = declaration.doc
    shorthand.__signature__ = _signature_without(method, declaration.hidden)  # type: ignore[attr-defined]

    shorthand.command = declaration  # type: ignore[attr-defined]
    return cast(Method, shorthand)


def _alias_declaration(original: Command, name: str, process: str, example: str) -> Command:
    """Copy a command for one kind of process, with its own help and only the options that apply."""
    heading = f"Alias for `{original.name} --process {process}`."
    description, _, _original_example = inspect.cleandoc(original.doc).rpartition("Example:")
    doc = f"{heading}\n\n{description}Example: fab {name} {example}"

    hidden = tuple(option for option, owner in _PROCESS_OF_OPTION.items() if owner != process)
    return replace(original, name=name, doc=doc, preset={"process": process}, hidden=hidden)


def _signature_without(method: Callable[..., object], names: tuple[str, ...]) -> inspect.Signature:
    signature = inspect.signature(method)
    remaining = [parameter for name, parameter in signature.parameters.items() if name not in names]
    return signature.replace(parameters=remaining)
