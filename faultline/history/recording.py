"""`faultline.History`, which records client operations and checks them for consistency."""

from __future__ import annotations

import itertools
import logging
import os
import threading
import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, ClassVar

from faultline.history.arguments import recorded, restored
from faultline.history.availability import START, judge_availability
from faultline.history.checker import judge
from faultline.history.circumstances import Circumstances, Fault, allowances
from faultline.history.client_values import with_client_values
from faultline.history.fresh_keys import FreshKeys
from faultline.history.journal import BEGUN, ENDED, Journal
from faultline.history.modeling.model_runner import ModelClass
from faultline.history.nesting import Block
from faultline.history.operation import (
    CALL,
    FAIL,
    KINDS,
    OK,
    READS,
    REGISTERS,
    SETS,
    TOO_DEEP,
    UNKNOWN,
    Operation,
    by_begin,
    read,
    require_shallow,
)
from faultline.history.typed_values import typed_copy
from faultline.history.values import plain
from faultline.history.verdict import Verdict
from faultline_common.reporting.exit_codes import CommandError
from provision.agent.history import intended_end
from provision.inventory.units import ListOption

#: Used to report invalid or unknown verdicts, and hung clients.
LOG = logging.getLogger("faultline")
#: An operation's error is cut off after this many characters.
ERROR_CHARACTERS = 200
NoAnswer = type[Exception] | tuple[type[Exception], ...]


def clock() -> float:
    """Read the system's monotonic clock directly, bypassing libraries that freeze time in tests."""
    return time.clock_gettime(time.CLOCK_MONOTONIC)


def wall_clock() -> float:
    """Return the real Unix time, even under freezegun."""
    return time.clock_gettime(time.CLOCK_REALTIME)


class History:
    """A record of client operations that can be checked for consistency.

    Wrap each request to your system in a `with` block, then call `judge`::

        history = faultline.History()
        with history.write("x", 5):
            store.put("x", 5)
        with history.read("x") as read:
            read.value = store.get("x")
        assert history.judge()

    Use `write`, `read` and `swap` for registers, `add` and `read_all` for sets, and `increment` and
    `read_counter` for counters. For any other data type, use `call`, and pass a model to `judge`.
    To write your own checks, iterate over the history, which yields each `Operation` in the order
    in which they began. A history can be shared between threads and forked processes.

    If a block raises an exception, the checker assumes that the operation may or may not have taken
    effect. OSError, HTTPException and any types in ``no_answer`` are treated as a missing response
    and suppressed. All other exceptions propagate.

    Blocks can be nested. If an inner operation gets no response, the operations around it count as
    unanswered too, unless it is retried inside their blocks and succeeds.

    A valid verdict needs evidence that the faults had an effect, that every client kept working,
    and that the system recovered. To waive these requirements, set ``allow`` to any of
    "idle-faults", "stopped-clients" and "no-recovery".
    """

    def __init__(self, *, no_answer: NoAnswer = (), allow: ListOption = None) -> None:
        self._allow = allowances(allow)
        self._no_answer = (no_answer,) if isinstance(no_answer, type) else tuple(no_answer)
        self._journal = Journal()
        self._keys = FreshKeys()
        self._numbers = itertools.count()
        self._zero = clock() - wall_clock()  # the history's time 0, on the monotonic clock
        self._epoch = 0.0  # the same moment as a Unix time
        self._pid = os.getpid()
        self._environment = Environment()
        self._name = ""  # the client's name, if this is a client process
        # These clients must get a response, even if they attempt only one operation.
        self._clients: Collection[str] = ()

    def begin(self) -> None:
        """Measure time from this moment instead of from the Unix epoch."""
        self._zero = clock()
        self._epoch = wall_clock()

    def now(self) -> float:
        return round(clock() - self._zero, 6)

    def lines(self) -> str:
        """Return the history as JSON Lines, in order of completion.

        Operations that are still running come last, with an unknown result.
        """
        return "\n".join([*self._journal.lines(self.now), ""])

    def __iter__(self) -> Iterator[Operation]:
        return with_client_values(sorted(read(self.lines()), key=by_begin))

    def save(self, path: str | os.PathLike[str]) -> Path:
        """Write the history to a file, and return its path."""
        Path(path).write_text(self.lines())
        return Path(path)

    def operation(
        self, process: str, kind: str, of: str, value: object = None
    ) -> AbstractContextManager[Operation]:
        """Record a `with` block as an operation of any kind.

        Pass `...` as ``value`` if the block will set the operation's value. Any other value is
        copied when the block starts, so mutating it afterwards does not change the history. The
        block can still assign a new value.
        """
        return self._record(Operation(process, kind, of, 0.0, 0.0, OK, value), no_answer=())

    @contextmanager
    def _record(self, operation: Operation, no_answer: NoAnswer) -> Iterator[Operation]:
        """Record a `with` block as an operation, and suppress the errors in ``no_answer``."""
        identifier = f"{self._name}:{os.getpid()}:{next(self._numbers)}"
        operation.began = self.now()
        value = operation.value
        operation.typed_value = _convert(typed_copy, value)
        copied_value = _convert(plain, value)
        self._append(identifier, BEGUN, _with_value(operation, copied_value))

        request = repr([copied_value, operation.arguments])
        block = Block(request=(id(self), operation.action, operation.of, request))
        try:
            yield operation
            _settle_value(operation)
        except BaseException as error:
            _set_error(operation, f"{type(error).__name__}: {error}")
            if isinstance(operation.value, Iterator):  # recording it could send more requests
                operation.value = value
            if not isinstance(error, no_answer):
                raise
            block.report_no_answer(operation.error)
        else:
            _settle_result(operation, block)
        finally:
            block.close()
            operation.ended = self.now()
            if operation.kind == CALL:
                operation.has_value = operation.value is not ...
                if not operation.has_value:
                    operation.value = None
            # An iterator was used up when it was copied, so only the copy still has its items.
            use_copy = operation.value is value or isinstance(value, Iterator)
            if not use_copy:
                operation.typed_value = _convert(typed_copy, operation.value)
            self._keys.count(operation)
            finished = _with_value(operation, copied_value) if use_copy else operation
            self._append(identifier, ENDED, finished)

    def _append(self, identifier: str, state: str, operation: Operation) -> None:
        line = _convert(Operation.line, operation)
        require_shallow(line)
        self._journal.append(identifier, state, line)

    @contextmanager
    def _ask(
        self, kind: str, key: object, value: object = ..., **fields: Any
    ) -> Iterator[Operation]:
        """Record a `with` block as a request, and suppress the errors that mean no response."""
        from http.client import HTTPException  # noqa: PLC0415 - slow, and unused by `fab`

        no_answer: tuple[type[Exception], ...] = (OSError, HTTPException, *self._no_answer)
        operation = Operation(self._client(), kind, _key_name(key), 0.0, 0.0, OK, value, **fields)
        try:
            with self._record(operation, no_answer):
                yield operation
        except Exception as error:
            module = type(error).__module__
            if module != "builtins":  # it may be a client library's own type for a timeout
                name = f"{module}.{type(error).__qualname__}"
                error.add_note(f"To treat this error as a missing response, pass no_answer={name}.")
            raise

    def _client(self) -> str:
        """Return a name for the calling thread that is unique across processes."""
        thread = threading.current_thread()
        name = thread.name
        if self._name:
            name = self._name if thread is threading.main_thread() else f"{self._name}/{name}"
        return name if os.getpid() == self._pid else f"{name}/{os.getpid()}"

    def write(self, key: object, value: object) -> AbstractContextManager[Operation]:
        """Return a context manager that records a write of ``value`` to the register ``key``."""
        return self._ask("write", key, value)

    def read(self, key: object) -> AbstractContextManager[Operation]:
        """Return a context manager that records a read of the register ``key``.

        In the block, set the operation's `value` to the result, or to None if the register is
        empty.
        """
        return self._ask("read", key)

    def swap(self, key: object, old: object, new: object) -> AbstractContextManager[Operation]:
        """Return a context manager that records a compare-and-swap from ``old`` to ``new``.

        If the comparison fails, call the operation's `fail()` method in the block.
        """
        return self._ask("swap", key, [old, new])

    def add(self, key: object, element: object) -> AbstractContextManager[Operation]:
        """Return a context manager that records adding ``element`` to the set ``key``."""
        return self._ask("add", key, element)

    def read_all(self, key: object) -> AbstractContextManager[Operation]:
        """Return a context manager that records a read of the whole set ``key``.

        In the block, set the operation's `value` to the elements that were returned.
        """
        return self._ask("read_all", key)

    def increment(self, key: object, amount: int = 1) -> AbstractContextManager[Operation]:
        """Return a context manager that records adding ``amount`` to the counter ``key``.

        Counters start at 0. Use a negative amount for a decrement.
        """
        return self._ask("increment", key, amount)

    def read_counter(self, key: object) -> AbstractContextManager[Operation]:
        """Return a context manager that records a read of the counter ``key``.

        In the block, set the operation's `value` to the result. Every client should read the
        counter after the last increment, once the replicas have had time to converge.
        """
        return self._ask("read_counter", key)

    def call(
        self, key: object, method: str, *arguments: object
    ) -> AbstractContextManager[Operation]:
        """Return a context manager that records a call of ``method`` on the object ``key``.

        If the method returns something, set the operation's `value` to the result in the block.
        To check the calls, pass `judge` a model that has a method of this name.
        """
        if not (method and isinstance(method, str)):
            raise TypeError(f"`method` must be the name of a method, got {method!r}.")
        copies = tuple(restored(_convert(recorded, argument)) for argument in arguments)
        typed = _convert(typed_copy, list(arguments))
        return self._ask(
            CALL, key, method=method, arguments=copies, typed_arguments=typed, has_value=False
        )

    def key(self, prefix: str) -> str:
        """Return the key for a client's next iteration, such as "jobs-0-5f3a9c1e".

        Short histories are much quicker to check with a model, so all clients move on to a new key
        after about 50 successful operations. They also return to old keys, and the verdict is only
        valid if those were read back after the faults. While your calls go unanswered, you get
        spare keys. No other history has the same keys, so each one starts out empty.

        The key does not change if your loop could not read it back: if it is a set or a counter,
        if the loop never reads it, or if the loop may overwrite it without reading it first.
        """
        return self._keys.choose(self._client(), str(prefix))

    def judge(self, seconds: float = 60, *, model: ModelClass | None = None) -> Verdict:
        """Check all registers, sets, counters and calls, and return a `Verdict`.

        ``model`` is a class that implements your data type in plain Python. Each key gets its own
        instance, and some order of the key's calls must make it return or accept what the clients
        saw.

        Only a valid verdict is truthy, so you can write `assert history.judge()`. In a test that
        uses the `faultline_cluster` fixture, the test's faults are taken into account. The verdict
        is unknown if there is too little evidence, or if the check takes longer than ``seconds``.
        """
        if callable(seconds):
            raise TypeError("Pass the model by name, as in judge(model=Queue).")

        verdict = self._judge(KINDS, seconds, model)
        if model is not None:
            self._keep_verdict(verdict)
        return verdict

    def judge_registers(self, seconds: float = 60) -> Verdict:
        """Check that the register operations are linearizable. See `judge` for details."""
        return self._judge(REGISTERS, seconds)

    def judge_sets(self) -> Verdict:
        """Check that each set's final reads contain every acknowledged or observed element."""
        return self._judge(SETS)

    def judge_availability(
        self, within: float, *, after: str = START, clients: str | Sequence[str] | None = None
    ) -> Verdict:
        """Check that no client went more than ``within`` seconds without a successful operation.

        - ``after``: "start" to measure from the start of each fault, or "heal" to allow any outage
          while a fault is active, and measure from its end.
        - ``clients``: the names of the clients to check, or of their hosts. With "majority", the
          clients of more than half of the hosts must pass for each fault. The default is all
          clients.

        Once the faults are healed, the limit applies to each kind of operation separately.

        The verdict is unknown if there was no fault, or if a client stopped too early, was not
        trying, or was itself paused or killed. This does not check consistency, so call `judge`
        too.
        """
        operations = read(self.lines())
        circumstances = replace(self._circumstances(operations), clients=sorted(self._clients))
        verdict = judge_availability(operations, circumstances, within, after, clients)
        if verdict.witness:
            names = clients if isinstance(clients, str | None) else sorted(clients)
            self._keep_outage(verdict, {"within": within, "after": after, "clients": names})
        return _logged(verdict)

    def _keep_outage(self, verdict: Verdict, arguments: Mapping[str, object]) -> None:
        """Show an outage in the saved run, if there is one and it has no violation yet."""

    def _keep_verdict(self, verdict: Verdict) -> None:
        """Update the saved run, if there is one, because it was checked without a model."""

    def _judge(
        self, kinds: tuple[str, ...], seconds: float = 60, model: ModelClass | None = None
    ) -> Verdict:
        operations = read(self.lines())
        circumstances = vars(self._circumstances(operations))
        return _logged(judge(operations, seconds, kinds, model=model, **circumstances))

    def _circumstances(self, operations: Sequence[Operation]) -> Circumstances:
        faults, gaps = (Environment.current or self._environment).of(operations, self._epoch)
        processes = {operation.process.partition("/")[0] for operation in operations}
        clients = sorted(processes.intersection(self._clients))
        return Circumstances(faults, clients, gaps, self._allow)


def _convert[T](converter: Callable[[Any], T], value: object) -> T:
    """Convert a value to JSON. Raises ValueError if it is too deep for that, or contains itself."""
    try:
        return converter(value)
    except RecursionError:
        raise ValueError(TOO_DEEP) from None


def _with_value(operation: Operation, value: object) -> Operation:
    """Return an operation that has this value. Avoid copying it, because that is slow."""
    return operation if operation.value is value else replace(operation, value=value)


def _key_name(key: object) -> str:
    """Return the name of a key. Bytes name the same key as the string that they encode."""
    if isinstance(key, bytes):
        with suppress(UnicodeDecodeError):
            return key.decode()
    return str(key)


def _settle_value(operation: Operation) -> None:
    """Finish the value of an operation whose block has ended without an exception."""
    if isinstance(operation.value, Iterator):  # a lazy result may still send requests
        operation.value = list(operation.value)
    elif operation.kind == "read_all" and isinstance(operation.value, Mapping):
        operation.value = list(operation.value)  # its keys are the elements


def _settle_result(operation: Operation, block: Block) -> None:
    """Decide whether an operation succeeded, once its block has ended without an exception."""
    if operation.result != OK:  # the block has set the result itself
        return

    if error := block.inner_error:
        _set_error(operation, error)
        block.report_no_answer(error)
    elif operation.value is ... and operation.kind != CALL:  # a method need not return anything
        operation.result = FAIL
        operation.error = "the block did not set a value"
    else:
        block.report_success()


def _set_error(operation: Operation, error: str) -> None:
    """Set the result and the error of an operation that an exception has interrupted."""
    if operation.result != FAIL:  # an update may have had an effect, but a read has none
        operation.result = FAIL if operation.kind in READS else UNKNOWN
    operation.error = error[:ERROR_CHARACTERS]


def _logged(verdict: Verdict) -> Verdict:
    if not verdict:  # log it in full, because pytest truncates values in assertions
        LOG.warning("%s", verdict)
    return verdict


@dataclass
class Environment:
    """Information about the cluster and the test that is needed to check a history.

    - ``ask``: returns the result of `fab faults`, going back at least to the given time. It may
      raise CommandError.
    - ``refused``: the time and error message of each connection attempt from outside the cluster.
    - ``runs``: the directories in which the test's client runs were saved.

    All times are Unix timestamps.
    """

    #: The current test's environment. The fixture sets it, because a History has no cluster.
    current: ClassVar[Environment | None] = None

    ask: Callable[[float], Mapping[str, Any]] = lambda _: {"faults": [], "failed": []}
    refused: list[tuple[float, str]] = field(default_factory=list)
    runs: list[Path] = field(default_factory=list)

    def of(self, operations: Sequence[Operation], epoch: float) -> tuple[list[Fault], list[str]]:
        """Return the faults that were active at any time since the first operation started.

        Also return messages that describe any gaps in the recording. All times are in seconds since
        ``epoch``.
        """
        if not operations:
            return [], []

        gaps = self._refusals_during_failures(operations, epoch)
        start = epoch + min(operation.began for operation in operations)
        try:
            answer = self.ask(start)
        except CommandError as error:
            return [], [*gaps, f"could not list the faults: {error}"]

        # A fault that failed may still have disturbed the clients, so the rules must know of it.
        faults = [*answer["faults"], *answer["failed"]]
        active_faults = [fault for fault in faults if intended_end(fault) >= start]
        return [shifted_fault(fault, -epoch) for fault in active_faults], gaps

    def _refusals_during_failures(self, operations: Sequence[Operation], epoch: float) -> list[str]:
        """Return the messages of the refused connections that may have made an operation fail."""
        failed = [operation for operation in operations if operation.result != OK]
        last_refusals = {reason: refused_at - epoch for refused_at, reason in self.refused}
        return [
            reason
            for reason, refused_at in last_refusals.items()
            if any(operation.began <= refused_at <= operation.ended for operation in failed)
        ]


def shifted_fault(fault: Fault, seconds: float) -> Fault:
    """Return a copy of a fault with ``seconds`` added to its times."""
    times = [key for key in ("requested", "began", "ended") if fault.get(key) is not None]
    moved = dict(fault) | {key: fault[key] + seconds for key in times}
    if "vanished" in fault:
        moved["vanished"] = fault["vanished"] | {"until": intended_end(fault) + seconds}
    return moved
