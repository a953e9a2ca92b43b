"""Track which keys `History.key` has handed out, and what the clients have done with them.

Every process applies the same events in the same order to its own `Ledger`, so they all agree on
the current key without asking each other. See fresh_keys.py for how the keys are chosen.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from enum import StrEnum, auto
from typing import NamedTuple

#: The clients move on to a new key after this many successful operations.
SUCCESSES_PER_KEY = 50
#: They wait for up to this many if they have not tried everything that worked on the previous key.
MAX_SUCCESSES_PER_KEY = 10 * SUCCESSES_PER_KEY
#: Reading back a key with calls takes this many results, in addition to its backlog.
RESULTS_TO_READ_BACK = 3
#: Once a key has been read at all, its read-back ends after this many successes at the latest.
MAX_SUCCESSES_TO_READ_BACK = 2 * SUCCESSES_PER_KEY


class Effect(StrEnum):
    """What a successful operation says about its key."""

    READ = auto()  # it showed a register's value from before the client's iteration
    REREAD = auto()  # it showed a register's value, but the client may just have written it
    OVERWRITE = auto()  # it replaced a register's value
    UPDATE = auto()  # it was a call without a result, such as a queue's `put`
    RESULT = auto()  # it was a call that returned something
    EMPTY_RESULT = auto()  # it was a call that returned None
    CONVERGENT = auto()  # it used a set or a counter


class Success(NamedTuple):
    """A successful operation. ``of`` is a key, or a name that the user has built from one."""

    of: str
    action: str
    began: float
    effect: Effect

    @property
    def is_read(self) -> bool:
        return self.effect in (Effect.READ, Effect.RESULT, Effect.EMPTY_RESULT)

    @property
    def settles_the_past(self) -> bool:
        """True if the operation read the key's earlier data, or left nothing of it to read."""
        return self.is_read or self.effect == Effect.OVERWRITE


@dataclass
class ReadBack:
    """What remains to be done on a key: some reads, and each ``(of, action)`` that it has seen."""

    reads_left: int
    uses_left: set[tuple[str, str]]
    reads: int = 0
    successes: int = 0

    def count(self, success: Success) -> None:
        self.successes += 1
        self.uses_left.discard((success.of, success.action))
        if success.settles_the_past:
            self.reads += 1
            self.reads_left = max(0, self.reads_left - 1)

    @property
    def is_complete(self) -> bool:
        if self.reads and self.successes >= MAX_SUCCESSES_TO_READ_BACK:
            return True
        return not self.reads_left and not self.uses_left


@dataclass(eq=False)
class FreshKey:
    """One key, and a summary of the operations on it.

    - ``uses``, ``actions``, ``effects``: what has succeeded on it. A use is ``(of, action)``.
    - ``backlog``: the updates that no result has matched yet, which is the length of a queue.
    - ``settled_at``: when the latest operation began that read or replaced the key's data.
    """

    name: str
    prefix: str
    is_spare: bool = False
    is_retired: bool = False
    successes: int = 0
    uses: set[tuple[str, str]] = field(default_factory=set)
    actions: set[str] = field(default_factory=set)
    failed_actions: set[str] = field(default_factory=set)
    effects: set[Effect] = field(default_factory=set)
    was_read: bool = False
    backlog: int = 0
    settled_at: float = -math.inf

    def count(self, success: Success) -> None:
        self.successes += 1
        self.uses.add((success.of, success.action))
        self.actions.add(success.action)
        self.effects.add(success.effect)
        self.was_read |= success.is_read
        if success.settles_the_past:
            self.settled_at = max(self.settled_at, success.began)

        if success.effect == Effect.UPDATE:
            self.backlog += 1
        elif success.effect == Effect.RESULT:
            self.backlog = max(0, self.backlog - 1)

    def new_read_back(self) -> ReadBack:
        has_calls = not self.effects.isdisjoint({Effect.UPDATE, Effect.RESULT, Effect.EMPTY_RESULT})
        reads = RESULTS_TO_READ_BACK + self.backlog if has_calls else 1
        return ReadBack(reads, set(self.uses))


@dataclass
class Series:
    """The keys with one prefix.

    - ``number``: how many times the clients have moved on, most recently from ``previous``.
    - ``retired``: the keys that they have moved on from, and the spare keys that hold data.
    - ``read_backs``: the keys that are being read back.
    - ``may_be_overwritten_unread``: True if a client that reads has also written without reading.
    """

    current: FreshKey
    previous: FreshKey | None = None
    number: int = 0
    retired: list[FreshKey] = field(default_factory=list)
    read_backs: dict[FreshKey, ReadBack] = field(default_factory=dict)
    may_be_overwritten_unread: bool = False

    def retire(self, key: FreshKey) -> None:
        key.is_retired = True
        self.retired.append(key)

    @property
    def can_be_read_back(self) -> bool:
        """True if the clients' loops can check a key. Sets and counters need final reads."""
        if Effect.CONVERGENT in self.current.effects or self.may_be_overwritten_unread:
            return False
        return self.current.was_read or self.previous is not None

    @property
    def missing_actions(self) -> set[str]:
        """The kinds of operation that succeeded on the previous key, but not yet on this one."""
        return self.previous.actions - self.current.actions if self.previous else set()

    @property
    def is_ready_to_move_on(self) -> bool:
        """True if the current key is full. While updates fail, reads alone do not fill it."""
        if not self.missing_actions.isdisjoint(self.current.failed_actions):
            return False
        needed = MAX_SUCCESSES_PER_KEY if self.missing_actions else SUCCESSES_PER_KEY
        return self.current.successes >= needed and self.current.was_read and self.can_be_read_back


class Phase(StrEnum):
    """No key is retired after the first phase. Only faultline's own clients get beyond it."""

    RUNNING = auto()
    READING_BACK = auto()
    FINISHED = auto()


class Ledger:
    """The keys of one history. Their names end in ``token``, so no other history has them."""

    def __init__(self, token: str) -> None:
        self.token = token
        self.phase = Phase.RUNNING
        self.read_back_began = -math.inf
        self.series: dict[str, Series] = {}
        #: How many reads have contributed to a read-back. It stops growing when they are stuck.
        self.progress = 0
        self.keys: dict[str, FreshKey] = {}
        self._keys_by_use: dict[str, FreshKey] = {}  # so that `find` searches once for each name

    def name(self, prefix: str, label: object) -> str:
        return f"{prefix}-{label}-{self.token}"

    def find(self, of: str) -> FreshKey | None:
        """Return the key with a name, or the key from which it was built, as in f"{key}/alice"."""
        if of not in self._keys_by_use:
            names = [name for name in self.keys if name in of]
            if not names:
                return None
            self._keys_by_use[of] = self.keys[max(names, key=len)]
        return self._keys_by_use[of]

    def add_series(self, prefix: str) -> None:
        if prefix not in self.series:  # several clients may have asked at once
            self.series[prefix] = Series(self._add_key(prefix, 0))

    def add_spare(self, prefix: str, label: str) -> None:
        self._add_key(prefix, label).is_spare = True

    def start_read_back(self, now: float) -> None:
        self.phase = Phase.READING_BACK
        self.read_back_began = now
        for series in self.series.values():
            if series.retired:
                keys = [key for key in (*series.retired, series.current) if key.successes]
                series.read_backs = {key: key.new_read_back() for key in keys}

    def finish(self) -> None:
        self.phase = Phase.FINISHED
        for series in self.series.values():
            series.read_backs = {}

    def count(self, success: Success) -> None:
        key = self.find(success.of)
        if key is None:
            return
        key.count(success)

        series = self.series[key.prefix]
        if self.phase == Phase.RUNNING:
            self._retire_if_due(series, key)
        elif key in series.read_backs and success.began >= self.read_back_began:
            read_back = series.read_backs[key]
            read_back.count(success)
            self.progress += success.settles_the_past
            if read_back.is_complete:
                del series.read_backs[key]

    def count_failure(self, name: str, action: str) -> None:
        if self.phase == Phase.RUNNING:
            self.keys[name].failed_actions.add(action)

    def _retire_if_due(self, series: Series, key: FreshKey) -> None:
        if key.is_spare and key.successes == 1 and series.can_be_read_back:
            series.retire(key)
        elif key is series.current and series.is_ready_to_move_on:
            series.retire(key)
            series.previous = key
            series.number += 1
            series.current = self._add_key(key.prefix, series.number)

    def _add_key(self, prefix: str, label: object) -> FreshKey:
        name = self.name(prefix, label)
        return self.keys.setdefault(name, FreshKey(name, prefix))
