"""A replicated ledger. It is correct unless it is given the flag of a bug."""

import json
import os
import sys
import threading
import time
from contextlib import suppress
from pathlib import Path

from .wire import call, serve

RECORD_BYTES, BACKLOG = 200, 128


class Ledger:
    """A durable list of numbered values, which replicas pull from a fixed primary."""

    def __init__(self, address: str, primary: str, bug: str = "") -> None:
        self.address, self.primary, self.bug = address, primary, bug
        self.lock = threading.Lock()
        self.file = Path("ledger").open("ab", buffering=0)  # noqa: SIM115
        data = Path("ledger").read_bytes()
        self.file.truncate(data.rfind(b"\n") + 1)
        os.fsync(self.file)
        self.values: dict[int, str] = {}
        for line in data.split(b"\n")[:-1]:
            try:
                self.values.update([json.loads(line)])
            except ValueError:
                print("skipping a damaged record")

    def append(self, number: int, value: str) -> None:
        size = self.file.seek(0, os.SEEK_END)
        record = f"{json.dumps([number, value]):{RECORD_BYTES}}\n".encode()
        if self.file.write(record) != len(record):
            if self.bug != "--torn-record":
                self.file.truncate(size)
            raise OSError("The disk is full.")
        os.fsync(self.file)
        self.values[number] = value

    def pull(self) -> None:
        if self.address != self.primary:
            for record in call(self.primary, "after", max(self.values, default=0)):
                self.append(*record)

    def handle(self, operation: str, value: str = "") -> object:
        with self.lock:
            if operation == "add":
                self.append(max(self.values, default=0) + 1, value)
                return None
            if operation == "after":
                records = [record for record in self.values.items() if record[0] > int(value)]
                return records[-BACKLOG:] if self.bug == "--short-backlog" else records
            self.pull()
            return [*self.values.values()]


if __name__ == "__main__":
    ledger = Ledger(*sys.argv[1:])
    threading.Thread(target=serve, args=(ledger.address, ledger.handle), daemon=True).start()
    while True:
        time.sleep(0.2)
        with suppress(OSError), ledger.lock:
            ledger.pull()
