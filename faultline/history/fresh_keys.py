"""Choose the keys of `History.key`, which keep histories short without hiding any bugs.

Every unanswered call multiplies the orders that a model has to try for the rest of its key's
history. Like Jepsen's independent keys, the clients therefore move on together to a new key. Only
successes count towards the next move, so the key that was in use when an outage began is still in
use afterwards. There are two reasons to hand out a different key:

- A client whose calls go unanswered gets *spare* keys, so that its timeouts do not pile up. Nothing
  can be stale there, so it returns as soon as anything succeeds, even if its updates still fail.
- A *retired* key can still lose its data. The clients return to these keys now and then, and before
  faultline stops its own clients, it has them read all of these keys back.
"""

from __future__ import annotations

import json
import os
import threading
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from operator import attrgetter
from random import Random
from typing import Any

from faultline.history.journal import shared_log
from faultline.history.key_ledger import Effect, FreshKey, Ledger, Phase, Series, Success
from faultline.history.operation import CALL, OK, REGISTERS, UNKNOWN, Operation

#: The share of a client's iterations that return to a retired key.
REVISIT_SHARE = 1 / 3
#: The share that return to the previous key while some operations do not work on the current one.
PREVIOUS_SHARE = 1 / 2
#: After this many unanswered calls in a row, even a client that had some answers gets spare keys.
MAX_UNANSWERED = 10
#: A client's failures are forgotten after this many iterations without one.
CALM_ITERATIONS = 10
#: The length of the random parts of a key's name. The log starts with one, as the history's token.
RANDOM_CHARACTERS = 8


@dataclass
class _Visitor:
    """How one client is faring on the keys with one prefix.

    - ``key``: the key that it got for its current iteration.
    - ``written``: the registers that it has written to in that iteration.
    - ``tried``: the names that it has tried to use in any way in that iteration.
    - ``failing``: the kinds of operation that have not worked on a shared key since they failed.
    - ``unanswered``: the number of its unanswered calls since its last success.
    - ``reads``: whether it has ever read a key, or None before its first success.
    - ``writes_first``: True if it has ever written to a register without trying to read it first.
    """

    random: Random
    key: FreshKey | None = None
    written: set[str] = field(default_factory=set)
    tried: set[str] = field(default_factory=set)
    failing: set[str] = field(default_factory=set)
    iterations_since_failure: int = 0
    unanswered: int = 0
    needs_spare: bool = False
    reads: bool | None = None
    writes_first: bool = False

    def begin_iteration(self, key: FreshKey) -> None:
        self.key = key
        self.written.clear()
        self.tried.clear()
        self.needs_spare = False
        self.iterations_since_failure += 1
        if self.iterations_since_failure > CALM_ITERATIONS:
            self.failing.clear()

    def count_attempt(self, operation: Operation) -> None:
        if operation.kind == "write":
            self.writes_first |= operation.of not in self.tried
            self.written.add(operation.of)
        self.tried.add(operation.of)

    def count_success(self, success: Success, on_spare: bool) -> None:
        self.unanswered = 0
        self.needs_spare = False
        self.reads = self.reads or success.is_read
        if not on_spare:
            self.failing.discard(success.action)

    def count_failure(self, operation: Operation, on_spare: bool) -> None:
        if operation.kind == CALL and operation.result == UNKNOWN:  # only models are slowed down
            is_new_problem = operation.action not in self.failing
            is_still_cut_off = on_spare and self.unanswered > 0
            self.unanswered += 1
            if is_new_problem or is_still_cut_off or self.unanswered >= MAX_UNANSWERED:
                self.needs_spare = True
        if not operation.was_served:
            self.failing.add(operation.action)
            self.iterations_since_failure = 0


@dataclass
class _Replica:
    """One process's ledger, which reflects the first ``offset`` bytes of the shared log."""

    ledger: Ledger
    offset: int = RANDOM_CHARACTERS
    lock: threading.Lock = field(default_factory=threading.Lock)


class FreshKeys:
    """The keys of one history. Processes share them through a log of events, in JSON Lines."""

    def __init__(self, descriptor: int | None = None) -> None:
        self.descriptor = shared_log(self, descriptor)
        if descriptor is None:
            os.write(self.descriptor, _random_text().encode())
        self._token = os.pread(self.descriptor, RANDOM_CHARACTERS, 0).decode()
        # These are by process ID, because a fork may happen while another thread holds the lock.
        self._replicas: dict[int, _Replica] = {}
        self._visitors: dict[str, dict[str, _Visitor]] = {}  # by client and prefix

    def choose(self, client: str, prefix: str) -> str:
        """Return the key that a client should use in its next iteration."""
        with self._ledger() as ledger:
            if prefix not in ledger.series:
                self._publish("series", prefix)
            series = ledger.series[prefix]
            visitor = self._visitor(client, prefix)

            may_leave_data = series.can_be_read_back or not series.current.successes
            if ledger.phase == Phase.FINISHED:
                key = series.current
            elif visitor.needs_spare and may_leave_data:
                key = self._new_spare(ledger, prefix)
            elif ledger.phase == Phase.READING_BACK:
                key = _key_to_read_back(series, visitor)
            else:
                key = _key_while_running(series, visitor)

            visitor.begin_iteration(key)
            return key.name

    def count(self, operation: Operation) -> None:
        """Take note of an operation that has ended, and mark it if its key is retired."""
        if self._token not in operation.of:
            return

        with self._ledger() as ledger:
            key = ledger.find(operation.of)
            if key is None:
                return
            visitor = self._visitor(operation.process, key.prefix)
            on_spare = key.is_spare and key is visitor.key

            visitor.count_attempt(operation)
            # Clients that read are sent to retired keys, where a write could hide a loss.
            may_overwrite_unread = visitor.reads and visitor.writes_first
            if may_overwrite_unread and not ledger.series[key.prefix].may_be_overwritten_unread:
                self._publish("overwrites", key.prefix)

            if operation.result == OK:
                effect = _effect(operation, was_written=operation.of in visitor.written)
                success = Success(operation.of, operation.action, operation.began, effect)
                visitor.count_success(success, on_spare)
                self._publish("success", *success)
            else:
                visitor.count_failure(operation, on_spare)
                if not operation.was_served:
                    self._publish("failure", key.name, operation.action)
            if key.is_retired:
                operation.retired_key = key.name

    def start_read_back(self, now: float) -> None:
        """Stop retiring keys, and send the clients through all those that have been retired."""
        with self._ledger():
            self._publish("read-back", now)

    def finish(self) -> None:
        """Hand out only the current key from now on, for the sake of the clients' final reads."""
        with self._ledger():
            self._publish("finish")

    def read_back_progress(self) -> int | None:
        """Return a number that grows while keys are being read back, or None if none are left."""
        with self._ledger() as ledger:
            is_complete = not any(series.read_backs for series in ledger.series.values())
            return None if is_complete else ledger.progress

    def is_reading_back(self, client: str) -> bool:
        """Return True if a client has just helped to read back the keys, and nothing failed."""
        visitors = self._visitors.get(client)
        if not visitors:
            return False

        with self._ledger() as ledger:
            if any(visitor.failing for visitor in visitors.values()):
                return False
            return any(
                visitor.reads and ledger.series[prefix].read_backs
                for prefix, visitor in visitors.items()
            )

    def _visitor(self, client: str, prefix: str) -> _Visitor:
        visitors = self._visitors.setdefault(client, {})
        if prefix not in visitors:
            visitors[prefix] = _Visitor(Random(f"{client} {prefix}"))  # noqa: S311 - not a secret
        return visitors[prefix]

    def _new_spare(self, ledger: Ledger, prefix: str) -> FreshKey:
        label = _random_text()
        self._publish("spare", prefix, label)
        return ledger.keys[ledger.name(prefix, label)]

    @contextmanager
    def _ledger(self) -> Iterator[Ledger]:
        """Lock this process's ledger, and bring it up to date."""
        pid = os.getpid()
        if pid not in self._replicas:
            self._replicas.setdefault(pid, _Replica(Ledger(self._token)))
        replica = self._replicas[pid]
        with replica.lock:
            self._catch_up(replica)
            yield replica.ledger

    def _publish(self, *event: object) -> None:
        """Append an event to the log, and apply it. The ledger must be locked."""
        os.write(self.descriptor, f"\n{json.dumps(event)}\t\n".encode())
        self._catch_up(self._replicas[os.getpid()])

    def _catch_up(self, replica: _Replica) -> None:
        size = os.fstat(self.descriptor).st_size
        data = os.pread(self.descriptor, size - replica.offset, replica.offset)
        whole_lines, newline, _ = data.rpartition(b"\n")
        replica.offset += len(whole_lines) + len(newline)
        for line in whole_lines.split(b"\n"):
            if line.endswith(b"\t"):  # or else its writer was killed
                _apply(json.loads(line), replica.ledger)


def _apply(event: list[Any], ledger: Ledger) -> None:
    match event:
        case ["series", prefix]:
            ledger.add_series(prefix)
        case ["spare", prefix, label]:
            ledger.add_spare(prefix, label)
        case ["overwrites", prefix]:
            ledger.series[prefix].may_be_overwritten_unread = True
        case ["read-back", now]:
            ledger.start_read_back(now)
        case ["finish"]:
            ledger.finish()
        case ["success", of, action, began, effect]:
            ledger.count(Success(of, action, began, Effect(effect)))
        case ["failure", name, action]:
            ledger.count_failure(name, action)


def _key_while_running(series: Series, visitor: _Visitor) -> FreshKey:
    """Return the current key, or sometimes a retired one.

    The choice is random so that it cannot fall into step with a client that takes turns to read and
    write. A client that never reads stays away, because it could only overwrite the evidence.
    So does one that keeps failing, such as a follower's, which would make the key look broken.
    """
    if not series.retired or visitor.reads is False:
        return series.current

    # Until updates reach the current key, only a read of the previous one can be stale.
    if series.previous and series.missing_actions and visitor.random.random() < PREVIOUS_SHARE:
        return series.previous
    if not visitor.failing and visitor.random.random() < REVISIT_SHARE:
        return min(series.retired, key=attrgetter("settled_at"))
    return series.current


def _key_to_read_back(series: Series, visitor: _Visitor) -> FreshKey:
    """Return any key whose read-back is incomplete. A client that never reads goes there last."""
    keys = [
        key
        for key, read_back in series.read_backs.items()
        if visitor.reads is not False or not read_back.reads_left
    ]
    return visitor.random.choice(keys) if keys else series.current


def _effect(operation: Operation, was_written: bool) -> Effect:
    """Classify a success. ``was_written`` is True if its iteration has written to the register."""
    if operation.kind == CALL:
        if not operation.has_value:
            return Effect.UPDATE
        return Effect.EMPTY_RESULT if operation.value is None else Effect.RESULT
    if operation.kind not in REGISTERS:
        return Effect.CONVERGENT
    if operation.kind == "write":
        return Effect.OVERWRITE
    return Effect.REREAD if was_written else Effect.READ


def _random_text() -> str:
    return uuid.uuid4().hex[:RANDOM_CHARACTERS]  # unlike `random`, a test cannot have seeded this
