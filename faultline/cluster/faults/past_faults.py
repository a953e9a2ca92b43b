"""Read the faults and unexpected program exits that hosts have recorded, as for `fab faults`."""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Iterable
from operator import itemgetter
from typing import Any, NamedTuple, NotRequired, TypedDict, cast

from faultline_common.reporting.formats import format_list
from faultline_common.reporting.result import Listener, Result, reasons
from faultline_common.wording import plural, sentence
from provision.agent.faults.fault_log import ReadExitLog, ReadFaultLog
from provision.agent.history import Damage, Lost, intended_end
from provision.agent.traits import Trait
from provision.connect import agent
from provision.connect.contract import Connector
from provision.connect.host_clock import seconds_ahead
from provision.connect.hosts import Hosts, split_results
from provision.inventory.schema import Host, Inventory

#: How long it may take to fill a disk, or for a program to exit after a failed write.
FULL_DISK_MARGIN_SECONDS = 3.0
#: How long a program may take to exit after a command has told it to.
EXIT_MARGIN_SECONDS = 3.0
WHILE_FULL = "while the disk was full, which may or may not be the cause"

#: A fault on one host, as JSON. `Faults` describes its keys.
PastFault = dict[str, Any]
#: A function that formats a Unix time for display.
Clock = Callable[[float], str]


class Exit(TypedDict):
    """An exit of one of your programs that no fault or command asked for."""

    #: The host that the program ran on.
    host: str
    #: The name of the program.
    process: str
    #: When the program exited, as a Unix time on this machine's clock.
    at: float
    #: How it ended, such as `exited with status 70` or `killed by SIGSEGV`.
    text: str
    #: The name of one of your faults that was active on this program, and may have been the cause.
    during: NotRequired[str]
    #: The last of the program's files that `corrupt` damaged, which may have been the cause.
    damaged_file: NotRequired[str]


class Faults(TypedDict):
    """Recent faults and unexpected program exits, oldest first."""

    #: The faults, one for each host that they were on. Each has `id`, `fault` (its type), `host`,
    #: `target`, `text`, and the Unix times `began` and `ended` (None while it is active, and equal
    #: to `began` for an instantaneous fault). A power cut also has `lost`, with the number of
    #: truncated `files` and the `largest` losses as `{path: bytes}`. A fault that disappeared early
    #: has `vanished`, with the `reason` and the Unix time `until` which it should have lasted. Its
    #: `ended` is when it was last seen in place. A partition has `packets`, the number that its
    #: firewall rules affected. A kill has `requested`, the Unix time just before it. A skewed
    #: clock has `clock_step`, the seconds by which it was set forward. `traits` lists what a fault
    #: does, and `heal_error` is present if it could not be healed. A fault that changed a file has
    #: `damage`, with the same details as in the result of `corrupt`.
    faults: list[PastFault]
    #: Your own faults whose inject command has failed or is still running. Each has the same keys
    #: as in `faults`, and an `error`.
    failed: list[PastFault]
    #: The program exits that were not caused by a fault.
    exits: list[Exit]
    #: The program exits while a disk was full, which may or may not have been the cause.
    exits_while_full: list[Exit]
    #: The error for each host whose records could not be read.
    errors: dict[str, str]


class HostExits(NamedTuple):
    """The program exits on one host, oldest first."""

    unexpected: list[Exit]
    #: The exits that a full disk may have caused.
    while_full: list[Exit]


class _HostRecords(NamedTuple):
    faults: list[PastFault]
    exits: HostExits


def faults(inventory: Inventory, seconds: float, listener: Listener) -> Result[Faults]:
    """List the faults and unexpected program exits of the last `seconds` on all hosts."""
    since = time.time() - seconds
    with Hosts(inventory) as hosts:
        outcomes = hosts.each(lambda host: _read_records(hosts, host, since))
    records, failures = split_results(outcomes)

    errors = {}
    for host_name, error in failures.items():
        errors[host_name] = str(error).removeprefix(f"{host_name}: ")
        listener.warn(f"{host_name}: {errors[host_name]}")

    answer = _merge_records(records.values(), errors)
    return Result(answer, _describe(answer, seconds), failed=reasons(errors))


def _read_records(hosts: Hosts, host: Host, since: float) -> _HostRecords:
    connector = hosts.connector(host)
    folder = hosts.inventory.folder(host)
    return _HostRecords(checked_history(connector, folder, since), exits(connector, folder, since))


def _merge_records(records: Iterable[_HostRecords], errors: dict[str, str]) -> Faults:
    """Combine the records of several hosts, oldest first."""
    merged = Faults(faults=[], failed=[], exits=[], exits_while_full=[], errors=errors)
    for host_records in records:
        merged["faults"] += [fault for fault in host_records.faults if "error" not in fault]
        merged["failed"] += [fault for fault in host_records.faults if "error" in fault]
        merged["exits"] += host_records.exits.unexpected
        merged["exits_while_full"] += host_records.exits.while_full

    merged["faults"].sort(key=itemgetter("began"))
    merged["failed"].sort(key=itemgetter("began"))
    merged["exits"].sort(key=itemgetter("at"))
    merged["exits_while_full"].sort(key=itemgetter("at"))
    return merged


def _describe(answer: Faults, seconds: float) -> list[str]:
    """Return the lines that `fab faults` prints."""
    if answer["faults"] or answer["failed"]:
        output = fault_lines([*answer["faults"], *answer["failed"]], _time_of_day)
    elif answer["errors"]:
        output = [f"No faults in the last {seconds:g} s on the reachable hosts."]
    else:
        output = [f"No faults in the last {seconds:g} s."]

    output += exit_lines(answer["exits"], _time_of_day)
    output += exit_lines(answer["exits_while_full"], _time_of_day, WHILE_FULL)
    return output


def history(connector: Connector, folder: str, since: float) -> list[PastFault]:
    """List the faults that were active on a host at or after the Unix time ``since``.

    A fault that vanished is listed if it should have been active. The times are on the host's
    clock.

    Raises ConnectorError if the records cannot be fetched from the host.
    """
    return _read_log(connector, folder, ReadFaultLog(since=since))


def _read_log(
    connector: Connector, folder: str, request: ReadFaultLog | ReadExitLog
) -> list[dict[str, Any]]:
    """Return the entries of one of a host's logs, each with the host's name."""
    entries = []
    with agent.ignore_unprovisioned():
        entries = agent.call(connector, folder, request)
    return [{**entry, "host": connector.host.name} for entry in entries]


def checked_history(connector: Connector, folder: str, since: float) -> list[PastFault]:
    """List a host's faults as `history` does, but fail if the active ones cannot be checked.

    All times are on the controller's clock, so that they can be compared with a client's history.
    """
    clock_offset = seconds_ahead(connector, folder)
    request = ReadFaultLog(since=since + clock_offset, must_check=True)
    host_faults = _read_log(connector, folder, request)

    for fault in host_faults:
        fault["began"] -= clock_offset
        if fault["ended"]:
            fault["ended"] -= clock_offset
        if "vanished" in fault:
            fault["vanished"]["until"] -= clock_offset
    return host_faults


def exits(connector: Connector, folder: str, since: float) -> HostExits:
    """List the program exits on a host at or after ``since``, on the controller's clock.

    Raises ConnectorError if the records cannot be fetched from the host.
    """
    clock_offset = seconds_ahead(connector, folder)
    since_on_host = since + clock_offset

    recent_entries = _read_log(connector, folder, ReadExitLog(since=since_on_host))
    if not recent_entries:
        return HostExits(unexpected=[], while_full=[])

    margin = max(FULL_DISK_MARGIN_SECONDS, EXIT_MARGIN_SECONDS)
    host_faults = history(connector, folder, since_on_host - margin)
    unexpected = []
    while_full = []
    for entry in recent_entries:
        time_on_host = entry["at"]
        program_exit = cast(Exit, entry)
        program_exit["at"] = time_on_host - clock_offset

        suspects = [
            fault
            for fault in host_faults
            if _may_have_caused(fault, entry["process"], at=time_on_host)
        ]
        if any(Trait.MAY_EXIT in fault["traits"] for fault in suspects):
            continue
        if suspects:
            program_exit["during"] = suspects[-1]["fault"]

        if any(_kept_disk_full(fault, at=time_on_host) for fault in host_faults):
            while_full.append(program_exit)
        else:
            unexpected.append(program_exit)
    return HostExits(unexpected, while_full)


def _may_have_caused(fault: PastFault, process: str, at: float) -> bool:
    """Return True if a custom fault was active on a process at around the Unix time `at`."""
    is_on_process = Trait.CUSTOM in fault["traits"] and fault["target"] == process
    return is_on_process and fault["began"] <= at <= intended_end(fault) + EXIT_MARGIN_SECONDS


def _kept_disk_full(fault: PastFault, at: float) -> bool:
    """Return True if a fault had filled the disk at around the Unix time `at`."""
    if Trait.FILLS_DISK not in fault["traits"]:
        return False

    start: float = fault["began"] - FULL_DISK_MARGIN_SECONDS
    healed_at: float = fault["ended"] or math.inf  # an active fault has no end time
    end = healed_at + FULL_DISK_MARGIN_SECONDS
    return start <= at <= end


def _time_of_day(at: float) -> str:
    return time.strftime("%H:%M:%S", time.localtime(at))


def exit_lines(ended: Iterable[Exit], clock: Clock, cause: str = "") -> list[str]:
    """Format one line per program exit."""
    lines = []
    for entry in ended:
        event = f"{entry['host']} {entry['process']}: {entry['text']}"
        lines.append(f"{clock(entry['at'])}  {event} ({cause or _possible_cause(entry)})")
    return lines


def _possible_cause(program_exit: Exit) -> str:
    if "damaged_file" in program_exit:
        return f"after {program_exit['damaged_file']!r} was damaged"
    if "during" in program_exit:
        return f"during the fault '{program_exit['during']}'"
    return "not caused by a fault"


def fault_lines(faults: Iterable[PastFault], clock: Clock) -> list[str]:
    """Format one line per fault, oldest first."""
    return [_fault_line(fault, clock) for fault in sorted(faults, key=itemgetter("began"))]


def _fault_line(fault: PastFault, clock: Clock) -> str:
    """Format a fault, as in "12:00:05  h1 redis: stopped, until 12:00:35"."""
    affects_whole_host = fault["target"] == fault["id"]
    label = fault["host"] if affects_whole_host else f"{fault['host']} {fault['target']}"
    text = f"attempted '{fault['fault']}'" if "error" in fault else fault["text"]
    line = f"{clock(fault['began'])}  {label}: {text}"

    if "vanished" in fault:
        line += f", {_describe_disappearance(fault, clock)}"
    elif fault["ended"] is None:
        line += ", still active"
    elif fault["ended"] != fault["began"]:  # the times are equal for a one-shot fault
        line += f", until {clock(fault['ended'])}"

    if "lost" in fault:
        line += f"; {describe_losses(fault['lost'])}"
    if "damage" in fault:
        line += f"; {describe_damage(fault['damage'])}"

    errors = [" ".join(fault[key].split()) for key in ("error", "heal_error") if key in fault]
    if errors:
        line = " ".join(map(sentence, [line, *errors]))
    return line


def _describe_disappearance(fault: PastFault, clock: Clock) -> str:
    """Say what is known about the end of a fault that vanished, which is never the exact time."""
    reason = fault["vanished"]["reason"]
    was_seen_in_place = fault["ended"] > fault["began"]
    if not was_seen_in_place:
        return f"ended at an unknown time ({reason})"
    return f"last seen at {clock(fault['ended'])}, ended early because {reason}"


def describe_damage(damage: Damage) -> str:
    """Describe a change to a file, as in "truncated 'log' from 90 to 12 bytes"."""
    if "new_size" in damage:
        new_size = plural(damage["new_size"], "byte")
        return f"truncated {damage['file']!r} from {damage['size']:,} to {new_size}"
    return (
        f"flipped bit {damage['bit']} at offset {damage['offset']:,} of {damage['file']!r}"
        f" ({plural(damage['size'], 'byte')}), from {damage['old_byte']:#04x} to"
        f" {damage['new_byte']:#04x}"
    )


def describe_losses(lost: Lost) -> str:
    """Describe what a power cut lost, as in "lost 5 bytes of 'log'"."""
    losses = [f"{plural(size, 'byte')} of {path!r}" for path, size in lost["largest"].items()]
    unnamed_files = lost["files"] - len(losses)
    if unnamed_files:
        losses.append(f"data in {plural(unnamed_files, 'other file')}")

    if not losses:
        return "no files were truncated"
    return f"lost {format_list(losses)}"
