"""Expected errors, which are shown to the user without a traceback."""


class WordCountError(Exception):
    """The base class for expected failures of a request."""


class AppError(WordCountError):
    """A map-reduce app failed to load or run. The message gives the file, line and input."""


class CannotRunJob(Exception):
    """A map-reduce job cannot be run with the given options, or on the given cluster."""


class Unavailable(WordCountError):
    """A replica did not respond, so a write may or may not have taken effect."""

    def __init__(self, replica: str, reason: str) -> None:
        super().__init__(f"replica {replica}: {reason}")
        self.replica = replica
        self.reason = reason


class Rejected(Unavailable):
    """A replica returned an error, whose message is in ``reason``.

    For example, the replica may be out of memory or read-only, or the call may be invalid.
    """
