"""The errors that stop a map-reduce job. They are shown to the user without a traceback."""

from wc.core.errors import WordCountError


class AppError(WordCountError):
    """An app failed to load or run. The message includes the file, line number and input."""


class CannotRunJob(Exception):
    """The job cannot be run with the given options, or on the given cluster."""
