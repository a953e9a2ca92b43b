"""The base class of the word count's own errors."""


class WordCountError(Exception):
    """A failure whose message explains it to the user, so it is shown without a traceback."""
