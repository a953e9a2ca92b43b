"""The Raft store with more bugs. Do not read this file while you are tuning the search."""

import argparse
import json
import threading
from pathlib import Path

from .raft import Node
from .wire import serve

BUGS = ("answer-by-index", "replay-appends")


class BlindNode(Node):
    def __init__(self, address: str, peers: list[str], bug: str | None) -> None:
        #: The requests of this host's clients, by the index at which this node logged them.
        self.waiting: dict[int, str] = {}
        super().__init__(address, peers, bug)

    def recover(self) -> None:
        super().recover()
        if self.bug == "replay-appends":
            del self.log[1:]
            for line in Path("journal").read_bytes().splitlines():
                *_, entries = json.loads(line)
                self.log += entries
            self.saved = len(self.log)

    def on_propose(self, peer: str, *request: object) -> None:
        if self.bug == "answer-by-index" and self.is_leader and peer == self.address:
            self.waiting[len(self.log)] = str(request[0])
        super().on_propose(peer, *request)

    def apply(self, committed: int) -> None:
        for index in range(self.applied + 1, min(committed + 1, len(self.log))):
            super().apply(index)
            request = self.waiting.pop(index, "")
            if request in self.results and not self.results[request]:
                self.results[request].append(self.register)
                self.lock.notify_all()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("address")
    parser.add_argument("peers", type=lambda text: text.split(","))
    parser.add_argument("--bug", choices=BUGS)
    node = BlindNode(**vars(parser.parse_args()))
    threading.Thread(target=node.keep_time, daemon=True).start()
    threading.Thread(target=serve, args=(node.address, node.handle), daemon=True).start()
    node.listen()
