"""Choose the bundle of Python packages that suits a host's interpreter and CPU."""

from __future__ import annotations

from dataclasses import replace
from functools import lru_cache
from threading import Lock
from zlib import crc32

from provision.software.wheels import Bundle, Platform, WheelError, bundle

_building = Lock()


def for_interpreter(platform: Platform, python_path: str, pip: tuple[str, ...] = ()) -> Bundle:
    """Return the bundle for a host's own Python environment, or for a program's `pip` packages.

    Unless the host uses the system Python, a hash of the interpreter's path is appended to the
    bundle's name. Raises WheelError if the packages are unavailable.
    """
    with _building:  # hosts of the same platform share one bundle
        built = _build(pip, platform)
    if isinstance(built, WheelError):
        raise built

    if python_path.startswith("/usr/bin/"):
        return built
    path_hash = crc32(python_path.encode())
    return replace(built, name=f"{built.name}-{path_hash:x}")


@lru_cache(maxsize=16)
def _build(pip: tuple[str, ...], platform: Platform) -> Bundle | WheelError:
    """Return a bundle or the error, so that a failure is cached for the other hosts too."""
    try:
        if not pip:
            return bundle(platform)
        from provision.software import pip_bundles  # noqa: PLC0415 - slow, and seldom needed

        return pip_bundles.bundle(pip, platform)
    except WheelError as error:
        return error
