"""Run a user's model on any of its earlier states, and notice when the model itself is wrong."""

from __future__ import annotations

import io
import json
import pickle
import re
import traceback
from collections.abc import Callable, Iterable, Mapping, Set
from types import FunctionType
from typing import Any, NamedTuple

from faultline.history.arguments import restored, unrestored_type
from faultline.history.client_values import arguments_of
from faultline.history.differences import hidden_difference
from faultline.history.modeling import checked_results
from faultline.history.modeling.checked_results import (
    ACCEPTED,
    REJECTED,
    checking_methods,
    result_of,
)
from faultline.history.operation import OK, Operation, shortened
from faultline.history.typed_values import CannotRestore, restore
from faultline.history.values import canonical, plain, sorted_set, unrecordable_part
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.wording import sentence

#: A class that implements a data type, or any other function that returns a new instance.
ModelClass = Callable[[], object]
#: A pickled instance of a model. Instances with the same pickle behave in the same way.
State = bytes
#: A state is cut off after this many characters when it is shown to the user.
STATE_CHARACTERS = 300
#: During a replay, the model's class is inspected for changes after each of this many calls.
INSPECTED_CALLS = 10
#: Marks a result that was a set, so that the client may have seen its elements in any order.
ANY_ORDER = "set:"
_HOW_TO_CHECK = (
    "A method with @checks_result must take `result` as its last argument, reject it only with"
    " `assert`, and return nothing."
)
_HOW_TO_APPLY_UNANSWERED = (
    "This call got no response, but may have taken effect. If `result is faultline.UNANSWERED`,"
    " apply the effect without checking the result."
)
#: The exceptions that point to a slip in the code, rather than to a misunderstanding of models.
_SLIPS = (TypeError, AttributeError, NameError)
_CODE = (type, FunctionType)
#: Matches the record of a dictionary's key that is an integer.
_NUMBERED_KEY = re.compile(r"<(-?\d+)>")


class ModelError(UsageError):
    """The model cannot be used, or cannot be compared with what the clients recorded."""


class Step(NamedTuple):
    """What a model returned, as canonical JSON that may start with ANY_ORDER, and its new state."""

    result: str
    state: State


class _Result(NamedTuple):
    record: object
    is_set: bool = False
    rejection: AssertionError | None = None

    @property
    def text(self) -> str:
        return result_text(self.record, is_set=self.is_set)


def result_text(record: Any, *, is_set: bool = False) -> str:
    """Serialize a result, so that the model's and a client's have the same text if they match.

    The record of a set must be sorted.
    """
    text = canonical(record)
    if '"<' in text:
        record = with_json_keys(record)
        text = canonical(sorted_set(record) if is_set else record)
    return ANY_ORDER + text if is_set else text


def with_json_keys(record: object) -> object:
    """Turn the key 1 into "1" throughout a record, as JSON does on the way to a client or file."""
    if isinstance(record, list):
        return [with_json_keys(item) for item in record]
    if not isinstance(record, dict):
        return record

    renamed = {}
    for key, item in record.items():
        number = _NUMBERED_KEY.fullmatch(key)
        name = number[1] if number and number[1] not in record else key
        renamed[name] = with_json_keys(item)
    return renamed


class Model:
    """A user's model. Every method raises ModelError if the model misbehaves."""

    def __init__(self, model_class: ModelClass) -> None:
        if not callable(model_class):
            raise ModelError(f"The model must be a class, got {shortened(repr(model_class))}.")
        self._model_class = model_class
        self._code: dict[int, object] = {}

        instance = self._new_instance()
        self._type = type(instance)
        self.name = self._type.__name__
        #: For each method whose effect may end with its client, the method that undoes it.
        self.undo_if_killed: Mapping[str, str] = getattr(instance, "undo_if_killed", {})
        #: The methods that accept or reject a result, rather than predict it.
        self.checking_methods = checking_methods(self._type)
        # Save a copy, because its pickle can differ from the original's, unlike that of its copies.
        self.initial_state = self._save(self._load(self._save(instance)))
        self._initial_class_attributes = self._class_attributes()

        if self.checking_methods and not __debug__:
            raise ModelError(
                f"{self.name} checks results with `assert`, which Python is skipping. Run it"
                " without -O and PYTHONOPTIMIZE."
            )
        for base in self._type.__mro__[1:]:
            if unmarked := checking_methods(base) - self.checking_methods:
                raise ModelError(
                    f"{self.name}.{min(unmarked)}() overrides a method that checks its result. Mark"
                    " it with @faultline.checks_result too."
                )
        if not isinstance(self.undo_if_killed, Mapping):
            raise ModelError(f"{self.name}.undo_if_killed must be a dictionary of method names.")
        for name in (*self.undo_if_killed.keys(), *self.undo_if_killed.values()):
            self.require_method(name, named_by="undo_if_killed")

    def step(self, state: State, call: Operation) -> Step:
        """Run a call on a copy of ``state``."""
        instance = self._load(state)
        result = self._run(instance, call, state)
        return Step(result.text, state if result.rejection else self._save(instance))

    def matching_results(self, call: Operation) -> tuple[str, ...]:
        """Return each result of a `Step` that explains what an answered call returned."""
        if call.method in self.checking_methods:
            return (result_text(ACCEPTED),)
        if isinstance(call.value, list):
            return result_text(call.value), result_text(sorted_set(call.value), is_set=True)
        return (result_text(call.value),)

    def rejection(self, state: State, call: Operation) -> str:
        """Return the model's reason for rejecting the result of a call in a state."""
        error = self._run(self._load(state), call, state).rejection
        if error is None:
            raise ModelError(f"{self.name} is not deterministic in {call.invocation}.")

        frame = traceback.extract_tb(error.__traceback__)[-1]
        message = str(error).partition("\n")[0]  # pytest adds lines that explain the expression
        return message or frame.line or f"{frame.filename}, line {frame.lineno}"

    def result(self, state: State, call: Operation) -> object:
        """Return what a call returns in a state, in the form in which a history records it."""
        return self._run(self._load(state), call, state).record

    def require_method(self, name: str, named_by: str) -> None:
        """Reject a name that is not one of the model's own methods."""
        method = getattr(self._load(self.initial_state), str(name), None)
        if not callable(method) or hasattr(object, name):
            raise ModelError(f"{self.name} has no method {name!r}, which {named_by} refers to.")

    def require_usable_arguments(self, call: Operation) -> None:
        """Reject an argument that was recorded, but that the model cannot be given as it was."""
        self._require_restorable(call, list(call.arguments), call.typed_arguments)

    def require_usable_result(self, call: Operation) -> None:
        """Reject a result that the model has to check, but cannot be given as it was."""
        if call.method not in self.checking_methods or call.result != OK:
            return
        if not call.has_value:
            raise ModelError(
                f"{self.name}.{call.method}() checks its result, but client {call.process} did not"
                " record one. Set `value` in the block of every such call, even if it is None."
            )
        self._require_restorable(call, restored(call.value), call.typed_value)

    def require_repeatable(self, steps: Iterable[tuple[Operation, str]]) -> None:
        """Check that a new instance, which is never copied, gives these results for these calls."""
        instance = self._new_instance()
        for number, (call, earlier_result) in enumerate(steps):
            result = self._run(instance, call).text
            if number < INSPECTED_CALLS:
                self._require_unchanged_class()
            if result != earlier_result:
                difference = hidden_difference(_record_of(earlier_result), _record_of(result))
                raise ModelError(
                    f"{self.name} is not deterministic: after the same calls, {call.invocation}"
                    f" returned first {_shown(earlier_result)} and then {_shown(result)}"
                    f"{difference}. Keep all of its state in the instance, and do not use clocks or"
                    " random numbers."
                )

    def unset_value_error(self, state: State, call: Operation) -> ModelError:
        result = _shown(self.step(state, call).result)
        return ModelError(
            f"{self.name}.{call.invocation} can return {result}, but client {call.process} did not"
            " record a result. Set `value` in the block of every such call, even if it is None."
        )

    def describe(self, state: State) -> str:
        """Show a state with the model's own `repr`, or else as in `Queue(items=['a'])`."""
        instance = self._load(state)
        try:
            text = repr(instance) if self._type.__repr__ is not object.__repr__ else ""
            text = text or f"{self.name}({_attributes(instance)})"
        except Exception:  # a broken __repr__ must not hide the verdict
            text = f"a {self.name} that cannot be shown"
        return shortened(text, STATE_CHARACTERS)

    def _require_restorable(self, call: Operation, record: object, typed_copy: str) -> None:
        culprit = ""
        if typed_copy:
            try:
                restore(typed_copy)
            except CannotRestore as error:
                culprit = str(error)
        elif type_name := unrestored_type(record):
            culprit = f"A value of type {type_name}"

        if culprit and not unrecordable_part(record):  # that has a rule of its own
            raise ModelError(
                f"{culprit} cannot be passed to {self.name}.{call.method}(). Define its class at"
                " the top level of a module that the model imports, or record its contents instead."
            )

    def _require_unchanged_class(self) -> None:
        for name, value in self._class_attributes().items():
            if value != self._initial_class_attributes.get(name):
                raise ModelError(
                    f"{self.name} changes its class attribute `{name}`, which all of its instances"
                    f" share. Set self.{name} in __init__ instead."
                )

    def _new_instance(self) -> object:
        try:
            return self._model_class()
        except Exception as error:
            name = getattr(self._model_class, "__name__", "the model")
            raise ModelError(
                f"Creating {name} without arguments raised {_described(error)}."
            ) from error

    def _run(self, instance: object, call: Operation, state: State = b"") -> _Result:
        """Call a method, and record its result. ``state`` is only for messages."""
        if call.method in self.checking_methods:
            return self._check(instance, call, state)

        try:
            method = getattr(instance, call.method)
            result = method(*arguments_of(call))
            record = plain(result)
        except MemoryError:
            raise
        except Exception as error:
            message = self._raised(call, error, state)
            if not isinstance(error, _SLIPS):
                message += " A model must return a result in every state that some order reaches."
            elif "required" in str(error) and "'result'" in str(error):
                message += " To get the result, mark the method with @faultline.checks_result."
            raise ModelError(message) from error

        if part := unrecordable_part(record):
            raise ModelError(
                f"{self.name}.{call.invocation} returned {part}, which cannot be compared. Return"
                " a string, a number, or a list or dictionary of them."
            )
        return _Result(record, isinstance(result, Set))

    def _check(self, instance: object, call: Operation, state: State) -> _Result:
        """Ask a method whether it accepts a call's result."""
        try:
            method = getattr(instance, call.method)
            returned = method(*arguments_of(call), result=result_of(call))
        except MemoryError:
            raise
        except Exception as error:
            if call.result == OK and isinstance(error, AssertionError):
                return _Result(REJECTED, rejection=error)
            message = self._raised(call, error, state)
            has_started = bool(_user_frames(error))  # or else the arguments did not fit
            if has_started and call.result != OK:
                message += f" {_HOW_TO_APPLY_UNANSWERED}"
            elif not has_started or not isinstance(error, _SLIPS):
                message += f" {_HOW_TO_CHECK}"
            raise ModelError(message) from error

        if returned is not None:  # it may be False, which must not pass for acceptance
            raise ModelError(
                f"{self.name}.{call.invocation} returned {shortened(repr(returned))}."
                f" {_HOW_TO_CHECK}"
            )
        return _Result(ACCEPTED)

    def _raised(self, call: Operation, error: Exception, state: State) -> str:
        context = f" in the state {self.describe(state)}" if state else ""
        return f"{self.name}.{call.invocation} raised {_described(error)}{context}."

    def _save(self, instance: object) -> State:
        file = io.BytesIO()
        pickler = _Pickler(file)
        pickler.code = self._code
        try:
            pickler.dump(instance)
        except MemoryError:
            raise
        except Exception as error:
            raise self._cannot_copy(error) from error
        return file.getvalue()

    def _load(self, state: State) -> object:
        unpickler = _Unpickler(io.BytesIO(state))
        unpickler.code = self._code
        try:
            return unpickler.load()
        except MemoryError:
            raise
        except Exception as error:
            raise self._cannot_copy(error) from error

    def _cannot_copy(self, error: Exception) -> ModelError:
        return ModelError(
            f"{self.name} cannot be copied: {sentence(error)} Keep only plain data in a model,"
            " such as numbers, lists and dictionaries."
        )

    def _class_attributes(self) -> dict[str, str]:
        """Return the text of each value that the model's classes hold, other than their methods."""
        return {
            name: repr(value)
            for owner in reversed(self._type.__mro__)
            for name, value in vars(owner).items()
            if not name.startswith("__") and not hasattr(value, "__get__")
        }


class _Pickler(pickle.Pickler):
    """Refers to classes and functions by identity, so that a test can define its model locally."""

    code: dict[int, object]

    def persistent_id(self, value: object) -> int | None:
        if not isinstance(value, _CODE):
            return None
        self.code[id(value)] = value
        return id(value)


class _Unpickler(pickle.Unpickler):
    code: dict[int, object]

    def persistent_load(self, identity: Any) -> object:
        return self.code[identity]


def _record_of(result: str) -> object:
    return json.loads(result.removeprefix(ANY_ORDER))


def _shown(result: str) -> str:
    return shortened(repr(restored(_record_of(result))))


def _attributes(instance: object) -> str:
    names = [*getattr(instance, "__dict__", ()), *getattr(instance, "__slots__", ())]
    return ", ".join(f"{name}={getattr(instance, name, None)!r}" for name in names)


def _described(error: Exception) -> str:
    """Return an exception's type and message, and the line of the user's code that raised it."""
    text = f"{type(error).__name__}: {error}".removesuffix(": ")
    user_frames = _user_frames(error)
    if not user_frames:
        return text
    return f"{text} ({user_frames[-1].filename}, line {user_frames[-1].lineno})"


def _user_frames(error: Exception) -> list[traceback.FrameSummary]:
    """Return an exception's frames, without the one that called the model or UNANSWERED's own."""
    frames = traceback.extract_tb(error.__traceback__)[1:]
    return [frame for frame in frames if frame.filename != checked_results.__file__]
