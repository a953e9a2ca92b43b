"""Expected errors, which are shown to the user without a traceback."""


class WordCountError(Exception):
    """The base class for expected failures of a request."""


class AppError(WordCountError):
    """A map-reduce app failed to load or run. The message gives the file, line and input."""


class CannotRunJob(Exception):
    """A map-reduce job cannot be run with the given options, or on the given cluster."""
