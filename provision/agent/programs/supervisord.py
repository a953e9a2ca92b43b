"""The process of a supervised program, as this host's supervisord names it.

`supervisorctl pid` prints the same, but its imports take ten times as long.
"""

from __future__ import annotations

import re
import socket

from . import family

ANSWER_SECONDS = 30.0


def process(data: str, name: str) -> int:
    """Return the id of a program's main process; `name` is as for supervisorctl: workers:worker-0.

    Raises OSError if the program does not run, or supervisord does not answer.
    """
    if not (pid := find(data, name)):
        raise OSError(f"{name} does not run: fab status")
    return pid


def find(data: str, name: str) -> int:
    """Return the id of a program's main process, 0 if it does not run. Raises OSError."""
    answer = call(data, "getProcessInfo", name)
    found = re.search(rb"<name>pid</name>\s*<value><int>(\d+)</int>", answer)
    return family.main_process(int(found[1])) if found else 0


def names(data: str) -> list[str]:
    """Return the names of all programs, each with its group. Raises OSError."""
    answer = call(data, "getAllProcessInfo", "").decode(errors="replace")
    groups, own = (
        re.findall(rf"<name>{key}</name>\s*<value><string>([^<]*)", answer)
        for key in ("group", "name")
    )
    return [f"{group}:{name}" for group, name in zip(groups, own, strict=True)]


def call(data: str, method: str, name: str, *flags: bool) -> bytes:
    """Return the XML that supervisord answers to a method with these parameters; "" is no name.

    Raises OSError if it does not answer.
    """
    path = f"{data}/run/supervisor.sock"
    name = name.replace("&", "&amp;").replace("<", "&lt;")
    values = [f"<string>{name}</string>"] * bool(name)
    values += [f"<boolean>{flag:d}</boolean>" for flag in flags]
    parameters = "".join(f"<param><value>{value}</value></param>" for value in values)
    body = (
        f"<methodCall><methodName>supervisor.{method}</methodName>"
        f"<params>{parameters}</params></methodCall>"
    ).encode()
    with socket.socket(socket.AF_UNIX) as server:
        server.settimeout(ANSWER_SECONDS)
        try:
            server.connect(path)
            head = b"POST /RPC2 HTTP/1.0\r\nContent-Type: text/xml\r\nContent-Length: %d\r\n\r\n"
            server.sendall(head % len(body) + body)
            return server.makefile("rb").read()
        except OSError as error:
            reason = error.strerror or error
            raise OSError(f"{path}: supervisord does not answer: {reason}: fab provision") from None
