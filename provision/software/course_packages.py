"""Choose the Python packages for a solution of the labs, both in the grader and on hosts."""

from __future__ import annotations

REDIS_PY = "redis==4.6.0"


def course_packages(python: tuple[int, ...]) -> tuple[str, ...]:
    """Return the requirements for a version of Python, such as (3, 12, 1).

    The course uses pandas 2.0.3, which has no wheels after Python 3.11. Later Pythons get a release
    that has wheels and behaves as much like it as possible.

    Changing the result moves the grader's virtual environment, which invalidates stored grades.
    """
    if python < (3, 12):
        return (REDIS_PY, "pandas==2.0.3", "numpy<2")
    if python < (3, 15):
        return (REDIS_PY, "pandas==2.3.3")

    # The grader's sitecustomize.py makes pandas 3 treat missing text as pandas 2 does. Version 3.1
    # would also round numbers differently, and read large files with several threads.
    return (REDIS_PY, "pandas==3.0.6")
