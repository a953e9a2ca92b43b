"""The interface that every fault implements."""

from contextlib import AbstractContextManager
from typing import ClassVar, NamedTuple

from faultline_common.protocol.messages import Message
from provision.agent.fault_records import Firing, Record, Records

#: What a fault saves before it is injected, such as the old CPU limit, or a PID and its start time.
SavedState = list[int] | float | str | None


class LoggedFiring(NamedTuple):
    """Evidence that an armed fault, such as a crash point, has fired on `target`.

    `text` uniquely identifies the event.
    """

    target: str
    text: str


class Condition(NamedTuple):
    """What a check found. `packets` is only set if the check happened to count them."""

    why_vanished: str = ""
    packets: int | None = None


class Fault(Message):
    """The base class for faults, which are sent as data so that nothing has to parse a script.

    Each method receives the host's data directory as `folder`, and raises OSError on failure.
    """

    #: True if this fault inherits the saved state (`before`) of the fault that it replaces.
    inherits: ClassVar[bool] = False
    #: True if this fault works by creating files, and so stays in effect after a reboot.
    survives_reboot: ClassVar[bool] = False

    def timeout(self) -> float:
        """Return how many seconds the controller waits for the injection."""
        return 90

    def lock(self, folder: str) -> AbstractContextManager[None]:
        """Return the lock to hold while injecting or healing. Most faults share the host's."""
        return Records(folder).lock()

    def validate(self) -> None:
        """Raise OSError if the host would reject the fault, before it replaces an active one."""

    def replaces(self, folder: str, fault_id: str, target: str, active: Record) -> bool:
        """Return True if injecting this fault into `target` ends an active fault of its kind."""
        return active.target == target

    def prepare(self, folder: str) -> SavedState:
        """Return any state that should be saved before the fault is injected.

        The state is stored as `record.before`. This method must not disrupt the host.
        """
        return None

    def inject(self, folder: str, record: Record) -> None:
        raise NotImplementedError

    def heal(self, folder: str, record: Record) -> None:
        """Undo the fault. This must be safe to call twice, or after a partial injection."""

    def heal_or_give_up(self, folder: str, record: Record, seconds: float) -> None:
        """Heal a custom fault within `seconds`. If that fails, still undo whatever we can."""
        self.heal(folder, record)

    def clean_up_after_reboot(self, folder: str, record: Record) -> None:
        """Remove what is left of a fault that was active when the machine went down.

        The usual `heal` is unsafe then, because the recorded PIDs may belong to other processes,
        and supervisord may not be running. Only what can outlast a reboot is undone.
        """
        if self.survives_reboot:
            self.heal(folder, record)

    def clean_up_without_record(self, folder: str, record: Record) -> None:
        """Undo whatever must not stay behind if someone deletes an active fault's record."""

    def check(self, folder: str, record: Record) -> str:
        """Return "" if the fault is still in place, or say what happened to it.

        The reason is a phrase such as "its firewall rules were removed". This is called up to once
        a second, and without the lock, so it must be cheap and safe to run during `heal`.
        """
        return ""

    def inspect(self, folder: str, record: Record) -> Condition:
        """Check the fault. Override this instead of `check` if checking also counts its packets."""
        return Condition(self.check(folder, record))

    def firing(self, folder: str) -> Firing | None:
        """For a fault that is armed to fire once, return its firing if that has happened."""
        return None

    def packets(self, record: Record) -> int | None:
        """Return how many packets the fault has affected so far, if it counts them."""
        return None

    def is_over(self, folder: str, record: Record) -> bool:
        """Return True if the fault has stopped having an effect without `heal` being called."""
        return False
