"""A set and a register in PySyncObj, with a journal. Reads also go through the log."""

import sys

from pysyncobj import (  # type: ignore[import-not-found]
    SyncObj,
    SyncObjConf,
    SyncObjException,
    replicated,
)

from .wire import TIMEOUT, serve


class Store(SyncObj):  # type: ignore[misc]
    def __init__(self, address: str, peers: list[str]) -> None:
        # By default, a node waits 5 s before it reconnects, which would delay every run.
        settings = SyncObjConf(journalFile="journal", fullDumpFile="dump", connectionRetryTime=0.5)
        super().__init__(address, peers, settings)
        self.elements: list[str] = []
        self.register: str | None = None

    @replicated  # type: ignore[untyped-decorator]
    def apply(self, operation: str, value: str) -> object:
        if operation == "add":
            self.elements.append(value)
        elif operation == "write":
            self.register = value
        return [*self.elements] if operation == "read_all" else self.register

    def handle(self, operation: str, value: str | None = None) -> object:
        if operation == "leader":
            return str(self.getStatus()["leader"] or "")
        try:
            return self.apply(operation, value, sync=True, timeout=TIMEOUT)
        except SyncObjException as error:
            raise ConnectionError from error


if __name__ == "__main__":
    serve(sys.argv[1], Store(f"{sys.argv[1]}:7001", sys.argv[2].split(",")).handle)
