"""A minimal XML-RPC client for this host's supervisord. Functions raise OSError on failure.

We avoid `supervisorctl` and `xmlrpc.client` because importing them takes longer than injecting most
faults. Programs are named as in `fab status`, with or without their group: worker-0 or
workers:worker-0.
"""

from pathlib import Path
from typing import TYPE_CHECKING, TypedDict, cast

from cgroups.processes import Process
from provision.agent.programs import process_tree

if TYPE_CHECKING:
    from xml.etree.ElementTree import Element

ANSWER_SECONDS = 30.0
HTTP_HEADER = b"POST /RPC2 HTTP/1.0\r\nContent-Type: text/xml\r\nContent-Length: %d\r\n\r\n"
#: The XML-RPC fault codes that mean there is nothing to start or stop.
ALREADY_STARTED = 60
NOT_RUNNING = 70
#: The states of a program that has a process, and has not been asked to stop.
UP_STATES = ("STARTING", "RUNNING")

#: An XML-RPC struct. supervisord's only have strings and integers.
Struct = dict[str, int | str]


class ProgramInfo(TypedDict):
    """What supervisord reports about a program.

    `start`, `stop` and `now` are Unix timestamps. `pid` is 0 if the program has no process.
    """

    name: str
    group: str
    statename: str
    description: str
    pid: int
    start: int
    stop: int
    now: int


def recorded_pid(folder: str) -> int:
    """Return the PID in supervisord's PID file. Raises ValueError if the file is damaged.

    If supervisord has died, the PID may belong to another process by now.
    """
    return int(Path(folder, "run/supervisord.pid").read_text())


def programs(folder: str) -> list[ProgramInfo]:
    """Return supervisord's information about each program, such as its name, state and PID."""
    return cast("list[ProgramInfo]", _call(folder, "getAllProcessInfo"))


def info(folder: str, name: str) -> ProgramInfo:
    """Return supervisord's information about one program."""
    return find(programs(folder), name)


def find(infos: list[ProgramInfo], name: str) -> ProgramInfo:
    """Pick one program out of the result of `programs`."""
    for program in infos:
        if program["name"] == short_name(name):
            return program
    raise OSError(f"supervisord has no program named {name}. Run `fab provision`.")


def short_name(name: str) -> str:
    return name.rpartition(":")[2]


def full_name(program: ProgramInfo) -> str:
    """Return a program's name with its group, such as `workers:worker-0`, or just `redis`.

    Workers that were added later count as part of `workers`, although their group has a suffix.
    """
    name = program["name"]
    group = program["group"].partition(".")[0]
    return name if name == group else f"{group}:{name}"


def _rpc_name(program: ProgramInfo) -> str:
    return f"{program['group']}:{program['name']}"


def main_process(folder: str, name: str) -> Process:
    """Return a program's main process. Check `is_alive` to see whether it is running."""
    return process_tree.main_process(info(folder, name)["pid"])


def start(folder: str, program: ProgramInfo) -> None:
    """Start a program without waiting for it."""
    _call(folder, "startProcess", _rpc_name(program), ignored=ALREADY_STARTED)


def stop(folder: str, program: ProgramInfo) -> bool:
    """Ask supervisord to stop a program with SIGTERM, without waiting for it to exit.

    Return False if the program was not running.
    """
    errors = _call(folder, "stopProcess", _rpc_name(program), ignored=NOT_RUNNING)
    return not errors


def _call(folder: str, method: str, name: str = "", ignored: int = 0) -> list[Struct]:
    """Call an XML-RPC method and return the structs in the response.

    An error with the code `ignored` is returned as a struct instead of being raised.
    """
    response = _post(folder, _encode_call(method, name))
    structs = [_struct(element) for element in response.iter("struct")]

    if structs and "faultCode" in structs[0]:
        error = structs[0]
        if error["faultCode"] != ignored:
            raise OSError(f"supervisord rejected {method}: {error['faultString']}")
    return structs


def _encode_call(method: str, name: str) -> bytes:
    """Encode a call that has no arguments, or one about the program `name` that does not wait."""
    values = [f"<string>{name}</string>", "<boolean>0</boolean>"] if name else []
    parameters = "".join(f"<param><value>{value}</value></param>" for value in values)
    return (
        f"<methodCall><methodName>supervisor.{method}</methodName>"
        f"<params>{parameters}</params></methodCall>"
    ).encode()


def _post(folder: str, body: bytes) -> "Element":
    """Send an HTTP request to supervisord's socket, and return the XML in its response."""
    import socket  # noqa: PLC0415 - many requests never ask supervisord
    from xml.etree import ElementTree  # noqa: PLC0415

    with socket.socket(socket.AF_UNIX) as server:
        server.settimeout(ANSWER_SECONDS)
        try:
            server.connect(f"{folder}/run/supervisor.sock")
            server.sendall(HTTP_HEADER % len(body) + body)

            response = server.makefile("rb").read()
            _headers, _, content = response.partition(b"\r\n\r\n")
            return ElementTree.fromstring(content)  # noqa: S314 - only root can write it
        except (OSError, ElementTree.ParseError) as error:
            raise OSError(
                f"supervisord is not responding. Run `fab provision`. The error was: {error}"
            ) from None


def _struct(element: "Element") -> Struct:
    # Each member is <name>KEY</name><value><TYPE>...</TYPE></value>.
    return {name.text or "": _value(value[0]) for name, value in element}


def _value(element: "Element") -> int | str:
    if element.tag == "int":
        return int(element.text or 0)
    return element.text or ""
