"""The messages that the controller and the agent exchange, and their JSON encoding.

    request:  {"action": "StartFault", "arguments": {...}}
    reply:    {"result": ...}  or  {"error": {"kind": "not_provisioned", "message": "..."}}

Each request is a class. The controller creates an instance, and the agent calls its `run` method.
"""

import re
from importlib import import_module
from typing import Any, Generic, Literal, TypedDict, TypeVar, dataclass_transform

#: The messages by module. A fault need not be listed if its module is named after it, as in
#: faults/custom_fault.py.
MESSAGES = {
    "faults.engine": ("StartFault", "EndFaults", "ListFaults", "CheckFaults", "FindPowerCut"),
    "faults.program_faults": ("Kill", "Pause", "Stop", "KillClient", "PauseClient"),
    "faults.cpu": ("LimitCpu", "MeasureCpu"),
    "faults.word_count_faults": ("ArmCrashPoint", "WipeRedis"),
    "faults.partition_faults": ("Partition", "StallClients", "EndFaultsAndRestoredRules"),
    "faults.interfaces": ("ListInterfaces",),
    "faults.power": ("PowerCut", "FinishPowerCut"),
    "faults.full_disk": ("FillDisk",),
    "faults.skew_clock": ("MeasureSkew",),
    "programs.lifecycle": ("StartPrograms", "RestartPrograms", "KillPrograms"),
    "programs.deferral": ("DeferPrograms",),
    "programs.ready": ("AwaitReady",),
    "programs.terminate": ("TerminateAll",),
    "data_files": ("ListDataFiles",),
    "dedicated_disk": ("ManageDisk",),
    "inspection": ("Inspect", "FindOverloadedPorts", "FindListeningPrograms"),
    "logout": ("CheckLogout",),
    "probe": ("Probe", "MeasureRoundTrips"),
    "snapshot": ("TakeSnapshots",),
    "solution": ("AskDriver",),
}

#: The supervisord group for workers that only run while a stream needs them.
EXTRA_WORKERS = "extra-workers"
#: The directories that are stored on a host's dedicated disk.
ON_DISK = ("redis", "sentinel", "jobs", "programs")

R = TypeVar("R")
ErrorKind = Literal["failed", "not_provisioned", "crashed"]


class RequestError(Exception):
    """Raised when a request fails in an expected way.

    The reply tells the controller which kind of error occurred. All other exceptions are reported
    with the generic kind "failed".
    """

    def __init__(self, kind: ErrorKind, message: str) -> None:
        super().__init__(message)
        self.kind = kind


@dataclass_transform(kw_only_default=True)
class Message:
    """A dataclass-like container for JSON values that avoids the slow `dataclasses` import."""

    def __init__(self, **arguments: Any) -> None:
        vars(self).update(arguments)


class Request(Message, Generic[R]):
    def run(self, folder: str) -> R:
        """Execute the request on the host whose data directory is `folder`."""
        raise NotImplementedError

    def timeout(self) -> float:
        """Return how many seconds the controller waits for the reply."""
        return 90


class EncodedMessage(TypedDict):
    """A message as it is sent and stored. `action` is the name of its class."""

    action: str
    arguments: dict[str, Any]


def encode(message: Message) -> EncodedMessage:
    arguments = {
        name: encode(value) if isinstance(value, Message) else value
        for name, value in vars(message).items()
    }
    return {"action": type(message).__name__, "arguments": arguments}


def decode(encoded: EncodedMessage) -> Any:
    """Decode a message produced by `encode`."""
    class_name = encoded["action"]
    module = import_module(f"provision.agent.{_module_of(class_name)}")
    message_class = getattr(module, class_name)

    arguments = dict(encoded["arguments"])
    for name, value in arguments.items():
        if _is_encoded_message(value):
            arguments[name] = decode(value)
    return message_class(**arguments)


def _is_encoded_message(value: object) -> bool:
    return isinstance(value, dict) and "action" in value


def _module_of(message_name: str) -> str:
    for module_name, message_names in MESSAGES.items():
        if message_name in message_names:
            return module_name

    words = re.findall("[A-Z][a-z0-9]*", message_name)
    return f"faults.{'_'.join(words).lower()}"
