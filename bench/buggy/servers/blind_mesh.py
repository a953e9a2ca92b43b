"""A store without elections. Do not read this file while you are tuning the search.

Every node accepts additions to the set, and ships them to its peers until they acknowledge them.
The register lives on one home node, and the other nodes cache it under leases. Each node keeps a
journal and a periodic checkpoint. The store is correct unless `--bug` is given.
"""

import argparse
import json
import os
import signal
import threading
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

from .wire import call, serve

BUGS = (
    "refused-means-dead",
    "stale-marker",
    "forgotten-numbers",
    "failed-checkpoint",
    "capped-batch",
)
LEASE, CHECKPOINT_INTERVAL, RETRY_INTERVAL = 0.8, 3.0, 0.05
MAX_BATCH = 20
JOURNAL, CHECKPOINT, CLEAN_MARKER = Path("journal"), Path("checkpoint"), Path("clean")
#: The kind of a change, followed by its arguments.
Record = list[Any]


def sync_directory() -> None:
    directory = os.open(".", os.O_RDONLY)
    try:
        os.fsync(directory)
    finally:
        os.close(directory)


class Storage:
    """The durable state of a node. Hold ``lock`` to use it."""

    def __init__(self, address: str, peers: list[str], bug: str | None) -> None:
        self.address = address
        self.bug = bug
        self.lock = threading.Lock()
        self.register: str | None = None
        self.elements: list[str] = []
        #: The number of the last addition from each node, which reveals repeated deliveries.
        self.numbers: dict[str, int] = {}
        self.outboxes: dict[str, list[Record]] = {peer: [] for peer in peers}
        self.journal = JOURNAL.open("ab", buffering=0)
        self.recover()

    def recover(self) -> None:
        if CHECKPOINT.exists():
            state = json.loads(CHECKPOINT.read_text())
            self.register, self.elements, self.numbers, self.outboxes = state
        if not CLEAN_MARKER.exists():
            self.replay()
        if self.bug != "stale-marker":
            CLEAN_MARKER.unlink(missing_ok=True)
        sync_directory()

    def replay(self) -> None:
        data = JOURNAL.read_bytes()
        self.truncate_journal(data.rfind(b"\n") + 1)
        for line in data.split(b"\n")[:-1]:
            self.apply(json.loads(line))

    def truncate_journal(self, size: int) -> None:
        self.journal.truncate(size)
        os.fsync(self.journal)

    def apply(self, records: list[Record]) -> None:
        for record in records:
            match record:
                case ["write", value]:
                    self.register = value
                case ["add", origin, number, value] if number > self.numbers.get(origin, 0):
                    self.numbers[origin] = number
                    self.elements.append(value)
                    if origin == self.address:
                        for outbox in self.outboxes.values():
                            outbox.append(record)
                case ["shipped", peer, number]:
                    outbox = self.outboxes[peer]
                    self.outboxes[peer] = [added for added in outbox if added[2] > number]

    def commit(self, *records: Record) -> None:
        """Save the records and apply them. Raises OSError if the disk is full."""
        size = self.journal.seek(0, os.SEEK_END)
        line = f"{json.dumps(records)}\n".encode()
        try:
            if self.journal.write(line) != len(line):
                raise OSError("The disk is full.")
            os.fsync(self.journal)
        except OSError:
            self.truncate_journal(size)
            raise
        self.apply([*records])

    def checkpoint(self) -> None:
        numbers = self.numbers
        if self.bug == "forgotten-numbers":
            numbers = {self.address: numbers.get(self.address, 0)}
        draft = CHECKPOINT.with_suffix(".new")
        try:
            with draft.open("w") as file:
                json.dump([self.register, self.elements, numbers, self.outboxes], file)
                file.flush()
                os.fsync(file)
            draft.replace(CHECKPOINT)
            sync_directory()
        except OSError as error:
            print(f"could not write a checkpoint: {error}")
            if self.bug != "failed-checkpoint":
                raise
        self.truncate_journal(0)

    def keep_checkpointing(self) -> None:
        while True:
            time.sleep(CHECKPOINT_INTERVAL)
            with self.lock, suppress(OSError):
                self.checkpoint()

    def shut_down(self, *_: object) -> None:
        """Exit, and leave a marker that saves the next start from replaying the journal."""
        with self.lock:
            with suppress(OSError):
                self.checkpoint()
                CLEAN_MARKER.touch()
            os._exit(0)


class Node:
    def __init__(self, address: str, home: str, peers: list[str], bug: str | None) -> None:
        self.address = address
        self.home = home
        self.peers = peers
        self.bug = bug
        self.storage = Storage(address, peers, bug)
        self.register_lock = threading.Lock()
        # Leases that were granted before a restart may still be valid.
        self.leases = dict.fromkeys(peers, time.monotonic() + LEASE)
        self.cached: str | None = None
        self.cached_until = 0.0
        self.invalidations = 0

    def handle(self, operation: str, *arguments: object) -> object:
        return getattr(self, f"on_{operation}")(*arguments)

    def on_add(self, value: str) -> None:
        with self.storage.lock:
            number = self.storage.numbers.get(self.address, 0) + 1
            self.storage.commit(["add", self.address, number, value])

    def keep_shipping(self, peer: str) -> None:
        while True:
            time.sleep(RETRY_INTERVAL)
            if records := self.on_outbox(peer):
                batch = records[:MAX_BATCH] if self.bug == "capped-batch" else records
                with suppress(OSError):
                    call(peer, "deliver", batch)
                    with self.storage.lock:
                        self.storage.commit(["shipped", peer, records[-1][2]])

    def on_outbox(self, peer: str) -> list[Record]:
        with self.storage.lock:
            return [*self.storage.outboxes[peer]]

    def on_deliver(self, records: list[Record]) -> None:
        with self.storage.lock:
            self.storage.commit(*records)

    def on_read_all(self) -> list[str]:
        for peer in self.peers:
            self.on_deliver(call(peer, "outbox", self.address))
        with self.storage.lock:
            return [*self.storage.elements]

    def on_write(self, value: str) -> None:
        if self.address != self.home:
            call(self.home, "write", value)
            return
        with self.register_lock:
            for peer in self.peers:
                self.revoke_lease(peer)
            with self.storage.lock:
                self.storage.commit(["write", value])

    def revoke_lease(self, peer: str) -> None:
        """Wait until a peer has dropped its cached value, or its lease has expired."""
        while time.monotonic() < self.leases[peer]:
            try:
                call(peer, "invalidate")
                break
            except OSError as error:
                if self.bug == "refused-means-dead" and isinstance(error, ConnectionRefusedError):
                    break
                time.sleep(RETRY_INTERVAL)
        self.leases[peer] = 0

    def on_invalidate(self) -> None:
        with self.register_lock:
            self.invalidations += 1
            self.cached_until = 0

    def on_lease(self, peer: str) -> str | None:
        with self.register_lock:
            self.leases[peer] = time.monotonic() + LEASE
            return self.storage.register

    def on_read(self) -> str | None:
        with self.register_lock:
            if self.address == self.home:
                return self.storage.register
            asked_at = time.monotonic()
            if asked_at < self.cached_until:
                return self.cached
            invalidations = self.invalidations
        value: str | None = call(self.home, "lease", self.address)
        with self.register_lock:
            if invalidations == self.invalidations:
                self.cached = value
                self.cached_until = asked_at + LEASE
        return value


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("address")
    parser.add_argument("home")
    parser.add_argument("peers", type=lambda text: text.split(","))
    parser.add_argument("--bug", choices=BUGS)
    node = Node(**vars(parser.parse_args()))
    signal.signal(signal.SIGTERM, node.storage.shut_down)
    threading.Thread(target=node.storage.keep_checkpointing, daemon=True).start()
    for peer in node.peers:
        threading.Thread(target=node.keep_shipping, args=[peer], daemon=True).start()
    serve(node.address, node.handle)
