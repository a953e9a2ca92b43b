"""Prepare to stop a host that runs an earlier release. Today's agent calls this, as root."""

import json
import socket
import subprocess
from contextlib import suppress
from pathlib import Path

from faultline_common.files import atomic_file

#: The module of each fault in provision/agent/faults/. Earlier records only name the fault's class.
FAULT_MODULES = {
    **dict.fromkeys(("Kill", "Pause", "Stop", "KillClient", "PauseClient"), "program_faults"),
    **dict.fromkeys(("Partition", "StallClients"), "partition_faults"),
    **dict.fromkeys(("ArmCrashPoint", "WipeRedis"), "word_count_faults"),
    "CustomFault": "custom_fault",
    "FillDisk": "full_disk",
    "LimitCpu": "cpu",
    "PowerCut": "power",
    "SkewClock": "skew_clock",
    "StallDisk": "stall_disk",
}


def heal(folder: Path) -> None:
    """Have the host's own code heal its built-in faults, because only it knows their records.

    The caller then heals whatever is left with today's agent, which also reports any failure.
    Custom faults are always left to that agent, which can give up on them.
    """
    _heal_with_installed_code(folder)
    for record in folder.glob("run/faults/*.json"):
        with suppress(FileNotFoundError, ValueError, KeyError):  # it has expired, or is unknown
            _upgrade_record(record)


def _upgrade_record(path: Path) -> None:
    record = json.loads(path.read_text())
    effect = record["effect"]
    name = effect["action"]
    effect["action"] = f"provision.agent.faults.{FAULT_MODULES[name]}:{name}"
    atomic_file.write(path, json.dumps(record), mode=0o600)


def _heal_with_installed_code(folder: Path) -> None:
    ids = [path.stem for path in folder.glob("run/faults/*.json") if not _is_custom(path)]
    python = folder / "env/bin/python"
    if not ids or not python.exists():
        return

    if any(folder.glob("env/lib/python3*/site-packages/provision/agent")):
        words = ["provision.agent", str(folder)]
    else:  # up to fa479e8b
        words = ["faults.host", "heal", "--data", str(folder), *ids]

    request = {"version": 1, "action": "EndFaults", "arguments": {"ids": ids, "wait": False}}
    subprocess.run(
        [python, "-I", "-m", *words],
        input=json.dumps(request).encode(),
        stdout=subprocess.DEVNULL,
        check=False,
    )


def _is_custom(record: Path) -> bool:
    with suppress(FileNotFoundError, ValueError):  # the fault has just expired, or is damaged
        return "custom" in json.loads(record.read_text()).get("traits", ())
    return False


def save(folder: Path) -> None:
    """Make sure that a running Redis keeps its data when it is stopped, whatever its durability."""
    try:
        lines = (folder / "etc/redis.conf").read_text().splitlines()
        settings = dict(line.split(" ", 1) for line in lines if " " in line)
        if settings.get("appendonly") == "yes" or "loadmodule" in settings:
            return  # it writes a log of its own, or Raft does
        connection = _connect(settings)
    except (FileNotFoundError, ConnectionRefusedError):  # the host has no Redis, or it is down
        return

    try:
        with connection:
            _ask_to_save(connection, (folder / "etc/secrets/admin").read_text().strip())
    except OSError as error:
        stop = f"{folder}/env/bin/supervisorctl -c {folder}/etc/supervisord.conf stop redis"
        raise OSError(
            f"Redis cannot save its data ({error}). See {folder}/log/redis.log. To continue with"
            f" only the data that it has already saved, first run this on the host: {stop}"
        ) from error


def _ask_to_save(connection: socket.socket, password: str) -> None:
    # The save point makes Redis save when it exits. SAVE shows that it will be able to.
    commands = (f"AUTH admin {password}", 'CONFIG SET save "3600 1"', "SAVE")
    with connection.makefile("rw", newline="\r\n") as stream:
        for command in commands:
            print(command, file=stream, flush=True)
            reply = stream.readline().strip()
            is_busy_with_disk = "LOADING" in reply or "already in progress" in reply
            if reply != "+OK" and not is_busy_with_disk:
                raise OSError(reply)


def _connect(settings: dict[str, str]) -> socket.socket:
    if "unixsocket" not in settings:  # up to 9041bbb, which had no TLS either
        return socket.create_connection((settings["bind"], int(settings["port"])))

    connection = socket.socket(socket.AF_UNIX)
    connection.connect(settings["unixsocket"])
    return connection
