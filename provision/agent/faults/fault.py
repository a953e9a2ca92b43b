"""The interface that every fault implements."""

from typing import Any, ClassVar

from provision.agent.protocol import Message
from provision.agent.records.records import Record


class Fault(Message):
    """A way to break a host, as data. `folder` is the host's data folder. Methods raise OSError."""

    #: True if a fault that replaces another one takes over that one's `before`.
    inherits: ClassVar[bool] = False
    #: How many seconds the controller waits for the injection.
    timeout: ClassVar[float] = 90

    def prepare(self, folder: str) -> Any:
        """Return the state that becomes `record.before`, as a JSON value. Break nothing yet."""

    def inject(self, folder: str, record: Record) -> None:
        raise NotImplementedError

    def heal(self, folder: str, record: Record) -> None:
        """Undo the fault. This may be called twice, or after only a part of the injection."""

    def is_over(self, folder: str, record: Record) -> bool:
        """Return True if something other than healing has ended the fault."""
        return False
