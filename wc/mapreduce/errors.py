"""The errors that stop a map-reduce job. They are shown to the user without a traceback."""


class AppError(Exception):
    """An app failed to load or run. The message includes the file, line number and input."""


class UsageError(Exception):
    """The job cannot be run with the given options."""
