"""Package the code that workers need, so that they do not have to install faultline or the app."""

from __future__ import annotations

import io
import tarfile
from collections.abc import Callable
from importlib.util import find_spec
from pathlib import Path

from wc.inputs.storage import is_url
from wc.mapreduce.base_job import Job
from wc.mapreduce.engines.child import FALLBACKS, REQUIREMENTS

HERE = Path(__file__).absolute().parent
#: The directory that contains `wc`. Task processes on this machine import it from there.
ROOT = str(HERE.parents[2])


def archive(job: Job) -> bytes:
    """Return a tar archive with this package, its requirements and the job's own files."""
    content = io.BytesIO()
    with tarfile.open(fileobj=content, mode="w:gz", compresslevel=1, dereference=True) as tar:
        for name, directory in _packages_to_ship().items():
            for path in directory.rglob("*.py"):
                tar.add(path, f"{name}/{path.relative_to(directory)}")

        for name, path in job.shipped_files().items():
            tar.add(path, name)

        requirements = "\n".join(_requirements(job)).encode()
        member = tarfile.TarInfo(REQUIREMENTS)
        member.size = len(requirements)
        tar.addfile(member, io.BytesIO(requirements))
    return content.getvalue()


def _packages_to_ship() -> dict[str, Path]:
    """Return the directories of the packages that workers get from us, by name in the archive."""
    names = ("wc", "faultline_common", "faultline_migrations")
    packages = {name: Path(ROOT, name) for name in names}

    # A worker needs `packaging` to check the app's `pip` list, and may not have it.
    packaging = find_spec("packaging")
    if packaging and packaging.origin:
        packages[f"{FALLBACKS}/packaging"] = Path(packaging.origin).parent
    return packages


def _requirements(job: Job) -> list[str]:
    """Return the packages that must already be installed on the workers."""
    packages = ["msgspec", "backports.zstd", *job.packages]
    if any(is_url(path) for path in job.paths()):
        packages += ["fsspec", "obstore"]
    return packages


class Remote:
    """A placeholder that becomes the value of ``expression`` when a worker unpickles it.

    The expression can use ``values`` and anything defined in ``module``, a file in this directory.
    Pickling a function by name would require faultline on the worker, and pickling its bytecode
    could crash a worker that has a different version of Python, so this sends source code.
    """

    def __init__(self, module: str, expression: str, **values: object) -> None:
        # exec() defines the module's names and returns None, so the value is the expression's.
        self._expression = f"exec(__source__, globals()) or {expression}"
        source = (HERE / module).read_text()
        self._globals = {"__name__": "faultline_job", "__source__": source, **values}

    def __reduce__(self) -> tuple[Callable[..., object], tuple[str, dict[str, object]]]:
        return eval, (self._expression, self._globals)
