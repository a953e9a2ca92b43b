"""Run a user's model."""

from collections.abc import Callable

#: A class that implements a data type, or any other function that returns a new instance.
ModelClass = Callable[[], object]
