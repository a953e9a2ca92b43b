"""Build tiny wheels, and make pip use them instead of a package index."""

from __future__ import annotations

import shutil
import tarfile
import tempfile
import zipfile
from pathlib import Path

import pytest


def index(folder: Path, monkeypatch: pytest.MonkeyPatch, packages: dict[str, list[str]]) -> None:
    """Make only `packages` available to pip.

    `packages` maps each name to its dependencies. Each package has a module, an entry point
    script, and a script in its .data folder.
    """
    for name, needs in packages.items():
        info = f"{name}-1.dist-info"
        members = {
            f"{name}.py": f"def main(): print('{name}')\n",
            f"{name}-1.data/scripts/{name}-too": f"#!python\nimport {name}\n{name}.main()\n",
            f"{info}/entry_points.txt": f"[console_scripts]\n{name.title()} = {name}:main [x]\n",
            f"{info}/METADATA": f"Metadata-Version: 2.1\nName: {name}\nVersion: 1\n"
            + "".join(f"Requires-Dist: {line}\n" for line in needs),
            f"{info}/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
        }
        with zipfile.ZipFile(folder / f"{name}-1-py3-none-any.whl", "w") as wheel:
            for path, text in members.items():
                wheel.writestr(zipfile.ZipInfo(path), text)
    monkeypatch.setenv("PIP_NO_INDEX", "1")
    monkeypatch.setenv("PIP_FIND_LINKS", str(folder))


#: A build backend that needs no other package. It copies the wheel that is next to it.
BACKEND = """
import glob, shutil
def build_wheel(wheel_directory, config_settings=None, metadata_directory=None):
    (wheel,) = glob.glob("*.whl")
    shutil.copy(wheel, wheel_directory)
    return wheel
"""
PYPROJECT = '[build-system]\nrequires = []\nbuild-backend = "backend"\nbackend-path = ["."]\n'


def publish_as_source(folder: Path, name: str, tag: str = "py3-none-any") -> None:
    """Replace a wheel from `index` with a source distribution that builds a wheel with `tag`."""
    with tempfile.TemporaryDirectory() as source:
        shutil.move(folder / f"{name}-1-py3-none-any.whl", Path(source, f"{name}-1-{tag}.whl"))
        Path(source, "backend.py").write_text(BACKEND)
        Path(source, "pyproject.toml").write_text(PYPROJECT)
        with tarfile.open(folder / f"{name}-1.tar.gz", "w:gz") as archive:
            archive.add(source, f"{name}-1")
