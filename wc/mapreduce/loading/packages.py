"""Check whether this Python has the pip packages that an app declares."""

from __future__ import annotations

from collections.abc import Iterable


def missing(requirements: Iterable[str]) -> list[str]:
    """Return the requirements that are not installed, or are installed in the wrong version."""
    return [requirement for requirement in requirements if not _is_installed(requirement)]


def _is_installed(text: str, parents: tuple[str, ...] = ()) -> bool:
    # These are slow to import, and hosts do not have `packaging`.
    from importlib import metadata  # noqa: PLC0415

    from packaging.requirements import Requirement  # noqa: PLC0415

    requirement = Requirement(text)
    try:
        installed = metadata.distribution(requirement.name)
    except metadata.PackageNotFoundError:
        return False
    for extra in requirement.extras:
        for line in set(installed.requires or ()) - set(parents):
            marker = Requirement(line).marker
            is_needed = marker and marker.evaluate({"extra": extra})
            if is_needed and not _is_installed(line, (*parents, line)):
                return False
    return requirement.specifier.contains(installed.version, prereleases=True)
