"""A Raft store with a set and a register. It is correct unless `--bug` is given.

Peers exchange UDP datagrams. Every node forwards its clients' requests, including reads, to the
leader, and answers when it applies them. Since reads are logged, a new leader needs no empty entry.
"""

import argparse
import json
import os
import random
import socket
import threading
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

from .wire import PORT, TIMEOUT, serve

BUGS = ("unsaved-vote", "short-log", "stale-read", "unsaved-entries")
HEARTBEAT, ELECTION_TIMEOUT = 0.1, (0.4, 0.8)
#: This many entries fit in one packet.
BATCH = 20
#: A term, a request ID, an operation and its argument.
Entry = list[Any]


class Node:
    def __init__(self, address: str, peers: list[str], bug: str | None) -> None:
        self.address, self.peers, self.bug = address, peers, bug
        self.majority = (len(peers) + 1) // 2 + 1
        self.term = self.applied = 0
        self.vote: str | None = None
        self.leader: str | None = None
        self.log: list[Entry] = [[0, "", "", None]]
        self.voters: set[str] = set()  # empty unless this node is a candidate
        self.next: dict[str, int] = {}
        self.matched: dict[str, int] = {}
        self.elements: list[str] = []
        self.register: str | None = None
        self.results: dict[str, list[object]] = {}
        self.lock = threading.Condition()
        self.socket = socket.socket(type=socket.SOCK_DGRAM)
        self.socket.bind((address, PORT))
        self.recover()
        self.reset_timer()

    @property
    def is_leader(self) -> bool:
        return self.leader == self.address

    def recover(self) -> None:
        self.journal = Path("journal").open("ab")  # noqa: SIM115
        data = Path("journal").read_bytes()
        self.journal.truncate(data.rfind(b"\n") + 1)
        for line in data.split(b"\n")[:-1]:
            self.term, self.vote, start, entries = json.loads(line)
            self.log[start:] = entries
        self.saved = len(self.log)
        print(f"starting in term {self.term} with {self.saved - 1} entries")

    def save(self) -> None:
        vote = None if self.bug == "unsaved-vote" else self.vote
        entries = self.log[self.saved :]
        if self.bug == "unsaved-entries" and not self.is_leader:
            entries = []
        self.journal.write(f"{json.dumps([self.term, vote, self.saved, entries])}\n".encode())
        self.journal.flush()
        os.fsync(self.journal)
        self.saved += len(entries)

    def reset_timer(self) -> None:
        self.deadline = time.monotonic() + random.uniform(*ELECTION_TIMEOUT)

    def send(self, peer: str, kind: str, *arguments: object) -> None:
        with suppress(OSError):
            self.socket.sendto(json.dumps([kind, self.term, *arguments]).encode(), (peer, PORT))

    def listen(self) -> None:
        while True:
            try:
                data, (peer, _) = self.socket.recvfrom(65536)
            except OSError:
                continue
            kind, term, *arguments = json.loads(data)
            with self.lock:
                if term > self.term:
                    self.term, self.vote, self.leader, self.voters = term, None, None, set()
                    self.save()
                if term < self.term:
                    self.send(peer, "term")
                elif kind != "term":
                    getattr(self, f"on_{kind}")(peer, *arguments)

    def keep_time(self) -> None:
        while True:
            time.sleep(max(0, min(HEARTBEAT, self.deadline - time.monotonic())))
            with self.lock:
                if self.is_leader:
                    self.reset_timer()
                    self.replicate(*self.peers)
                elif time.monotonic() >= self.deadline:
                    self.term += 1
                    self.vote, self.leader, self.voters = self.address, None, {self.address}
                    self.save()
                    self.reset_timer()
                    print(f"starting an election for term {self.term}")
                if self.voters:
                    for peer in self.peers:
                        self.send(peer, "candidate", self.log[-1][0], len(self.log))

    def on_candidate(self, peer: str, last_term: int, length: int) -> None:
        is_current = (last_term, length) >= (self.log[-1][0], len(self.log))
        if self.bug == "short-log":
            is_current = last_term >= self.log[-1][0]
        if is_current and self.vote is None:
            self.vote = peer
            self.save()
            self.reset_timer()
            print(f"voting for {peer} in term {self.term}")
        if self.vote == peer:
            self.send(peer, "vote")

    def on_vote(self, peer: str) -> None:
        if self.voters:
            self.voters.add(peer)
        if len(self.voters) >= self.majority:
            print(f"becoming leader in term {self.term} with {len(self.log) - 1} entries")
            self.leader, self.voters = self.address, set()
            self.next = dict.fromkeys(self.peers, len(self.log))
            self.matched = dict.fromkeys(self.peers, 0)
            self.replicate(*self.peers)

    def replicate(self, *peers: str) -> None:
        for peer in peers:
            start = self.next[peer]
            entries = self.log[start : start + BATCH]
            self.send(peer, "append", start, self.log[start - 1][0], entries, self.applied)
            self.next[peer] += len(entries)

    def on_append(
        self, peer: str, start: int, previous_term: int, entries: list[Entry], committed: int
    ) -> None:
        self.leader, self.voters = peer, set()
        self.reset_timer()
        if start > len(self.log) or self.log[start - 1][0] != previous_term:
            self.send(peer, "mismatch", max(1, min(len(self.log), start - BATCH // 2)))
            return
        for index, entry in enumerate(entries, start):
            if index == len(self.log) or self.log[index][0] != entry[0]:
                self.log[index:] = [entry]
                self.saved = min(self.saved, index)
        if entries:
            self.save()
        last = start + len(entries) - 1
        self.send(peer, "appended", last)
        self.apply(min(committed, last))

    def on_mismatch(self, peer: str, start: int) -> None:
        if self.is_leader and start < self.next[peer]:
            self.next[peer] = start
            self.replicate(peer)

    def on_appended(self, peer: str, last: int) -> None:
        if not self.is_leader:
            return
        self.matched[peer] = max(self.matched[peer], last)
        committed = sorted([*self.matched.values(), len(self.log) - 1])[-self.majority]
        if committed > self.applied and self.log[committed][0] == self.term:
            self.apply(committed)
            self.replicate(*self.peers)
        elif self.next[peer] < len(self.log):
            self.replicate(peer)

    def on_propose(self, _peer: str, *request: object) -> None:
        if self.is_leader:
            self.log.append([self.term, *request])
            self.save()
            self.replicate(*self.peers)

    def apply(self, committed: int) -> None:
        for _, request, operation, value in self.log[self.applied + 1 : committed + 1]:
            self.applied += 1
            if operation == "add":
                self.elements.append(value)
            elif operation == "write":
                self.register = value
            if request in self.results:
                result = [*self.elements] if operation == "read_all" else self.register
                self.results[request].append(result)
                self.lock.notify_all()

    def handle(self, operation: str, value: str | None = None) -> object:
        if operation == "leader":
            return self.leader
        with self.lock:
            may_read = self.bug == "stale-read" and self.is_leader and operation == "read"
            if may_read and self.log[self.applied][0] == self.term:
                return self.register
            if not self.leader:
                raise ConnectionError("There is no leader.")
            request = os.urandom(8).hex()
            self.results[request] = []
            self.send(self.leader, "propose", request, operation, value)
            self.lock.wait_for(lambda: self.results[request], TIMEOUT)
            if results := self.results.pop(request):
                return results[0]
            raise TimeoutError


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("address")
    parser.add_argument("peers", type=lambda text: text.split(","))
    parser.add_argument("--bug", choices=BUGS)
    node = Node(**vars(parser.parse_args()))
    threading.Thread(target=node.keep_time, daemon=True).start()
    threading.Thread(target=serve, args=(node.address, node.handle), daemon=True).start()
    node.listen()
