"""Notice when something outside faultline, such as a firewall reload, removes a fault.

A fault is watched from the end of its injection until healing starts, so a fault that is only
partly in place never raises an alarm. Its timer checks it every second, and it is checked once more
before it is healed.
"""

import time

from provision.agent.faults import reboot
from provision.agent.protocol import decode
from provision.agent.records.history import Vanished
from provision.agent.records.records import Record, Records


def check(folder: str, record: Record) -> str:
    """Return the reason why a watched fault is no longer in place, or "" if there is none."""
    records, now = Records(folder), time.time()
    if records.last_seen(record) is None:
        return ""
    if reboot.has_ended(record):
        return "the host rebooted"
    try:
        reason: str = decode(record.effect).check(folder, record)
    except Exception:  # a check that cannot run proves nothing, and must not prevent healing
        return ""
    if not reason:
        records.mark_seen(record, now)
    return reason


def stop_if_vanished(folder: str, record: Record) -> bool:
    """If a fault has vanished, log this, stop watching it and return True.

    The caller must hold the lock on the fault records.
    """
    records = Records(folder)
    if not (reason := check(folder, record)) or (seen := records.last_seen(record)) is None:
        return False
    records.note(record, ended=seen, vanished=Vanished(reason=reason, until=record.deadline))
    records.unwatch(record)
    return True
