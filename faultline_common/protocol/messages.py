"""The base classes of requests and replies, and their encoding.

msgspec converts and checks the values, but the standard library writes the JSON. A file name that
is not valid UTF-8 is a string with lone surrogates, which msgspec's encoders reject.
"""

import json
import threading
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from importlib import import_module
from typing import (
    Any,
    Generic,
    Literal,
    NotRequired,
    TypedDict,
    TypeVar,
    dataclass_transform,
    get_args,
    get_origin,
)

import msgspec

Context = TypeVar("Context")
Reply = TypeVar("Reply")

#: Why a request has no result. After "outdated", the request has certainly not run.
ErrorKind = Literal["failed", "not_provisioned", "crashed", "outdated"]

#: msgspec caches its analysis of a class before that is complete. A second thread that found it in
#: that state would crash the process.
_analysis_lock = threading.Lock()


class MessageMeta(msgspec.StructMeta):
    """Makes the fields of every subclass keyword-only, because `kw_only` is not inherited."""

    def __new__(
        cls, name: str, bases: tuple[type, ...], namespace: dict[str, Any], /, **options: Any
    ) -> "MessageMeta":
        return super().__new__(cls, name, bases, namespace, kw_only=True, **options)


@dataclass_transform(kw_only_default=True, field_specifiers=(msgspec.field,))
class Message(msgspec.Struct, metaclass=MessageMeta):
    """A record that is sent between the controller and a host."""


class BaseRequest(Message, Generic[Context, Reply]):
    """A message whose `run` method executes on a host.

    If `run` returns an iterator, each item is sent as soon as it is ready.
    """

    def run(self, context: Context, /) -> Reply:
        raise NotImplementedError

    def timeout(self) -> float | None:
        """Return how many seconds the controller waits for the result, or None for no limit."""
        return 90


class Destination(msgspec.Struct, frozen=True, kw_only=True):
    """An unprivileged server to which the agent passes a request.

    The agent connects to `socket` as `user`. If nothing responds there, it starts `command` as that
    user, with the connection as its standard input. If there is no command, the request fails with
    the message `if_down`.
    """

    user: str
    socket: str
    command: tuple[str, ...] = ()
    if_down: str = ""


class Progress(Message):
    """How much of a long request is done. `total` is 0 if it is unknown."""

    done: int
    total: int = 0


class Failure(Message):
    """The reply to a request that has no result."""

    kind: ErrorKind
    message: str


class RequestError(Exception):
    """Raised on a host to fail a request with a specific kind of error."""

    def __init__(self, kind: ErrorKind, message: str) -> None:
        super().__init__(message)
        self.kind = kind


class EncodedMessage(TypedDict):
    """A message as it is sent and stored. `action` names its class, as MODULE:CLASS.

    Arguments that are messages themselves are in `nested`, so that they keep their exact class.
    """

    action: str
    arguments: dict[str, Any]
    nested: NotRequired[dict[str, "EncodedMessage"]]


def encode(message: Message) -> EncodedMessage:
    message_class = type(message)
    action = f"{message_class.__module__}:{message_class.__name__}"
    encoded = EncodedMessage(action=action, arguments={})
    for name, value in msgspec.structs.asdict(message).items():
        if isinstance(value, Message):
            encoded.setdefault("nested", {})[name] = encode(value)
        else:
            encoded["arguments"][name] = msgspec.to_builtins(value, str_keys=True)
    return encoded


def decode(encoded: EncodedMessage) -> Any:
    """Rebuild a message. This imports the module that it names, so the sender must be trusted."""
    module, _, class_name = encoded["action"].partition(":")
    message_class = getattr(import_module(module), class_name)

    types = _field_types(message_class)
    arguments = {name: convert(value, types[name]) for name, value in encoded["arguments"].items()}
    nested = {name: decode(value) for name, value in encoded.get("nested", {}).items()}
    return message_class(**arguments, **nested)


@cache
def _field_types(message_class: type[Message]) -> dict[str, Any]:
    return {field.name: field.type for field in msgspec.structs.fields(message_class)}


def dumps(value: object) -> bytes:
    return json.dumps(msgspec.to_builtins(value, str_keys=True)).encode()


def loads(content: bytes, value_type: Any) -> Any:
    """Decode what `dumps` wrote. Raises ValueError if it is not of the given type."""
    with _analysis_lock, suppress(msgspec.DecodeError):
        return msgspec.json.decode(content, type=value_type)
    return convert(json.loads(content), value_type)  # slower, but accepts surrogates and infinity


def convert(value: object, value_type: Any) -> Any:
    """Convert plain JSON values to the given type. Raises ValueError if they do not fit it."""
    with _analysis_lock:
        return msgspec.convert(value, value_type, str_keys=True)


def reply_type(request_class: type) -> Any:
    """Return the declared type of a request's result, or of each item if it is an iterator."""
    for ancestor in request_class.__mro__:
        for base in vars(ancestor).get("__orig_bases__", ()):
            if issubclass(get_origin(base) or base, BaseRequest) and get_args(base):
                declared = get_args(base)[-1]
                return get_args(declared)[0] if get_origin(declared) is Iterator else declared
    raise TypeError(f"{request_class.__name__} does not declare the type of its reply.")
