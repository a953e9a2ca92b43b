"""The files and pip packages that the controller uploads for a map-reduce app.

They are uploaded once, to the job's shared directory, so a host that joins late finds them too:

    files.tar           the app and the files that it declares
    files/              the unpacked archive, which is the app's working directory
    3.11-x86_64.pyz     the packages for one platform (provision/software/pip_bundles.py)
    3.11-x86_64/        the environment that they are installed in
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from msgspec.structs import replace

from faultline_common.files import atomic_file
from faultline_common.files.archive import unpack
from wc.jobs.tasks import Workspace


@dataclass(frozen=True)
class Shipment:
    """A directory with an app's uploads."""

    path: Path

    @property
    def archive(self) -> Path:
        return self.path / "files.tar"

    def bundle(self, python: Sequence[int], machine: str) -> Path:
        """Return the path of the packages for a Python version and an architecture."""
        major, minor = python[:2]
        return self.path / f"{major}.{minor}-{machine}.pyz"

    @property
    def _local_bundle(self) -> Path:
        return self.bundle(sys.version_info[:2], os.uname().machine)

    @property
    def _local_environment(self) -> Path:
        return self._local_bundle.with_suffix("")

    def locate(self, workspace: Workspace) -> Workspace:
        """Return ``workspace`` with the paths of the files and packages for this host."""
        if workspace.is_copy:
            workspace = replace(workspace, directory=str(self.path / "files"))

        site_packages = self._local_environment.glob("lib/*/site-packages")
        return replace(workspace, packages=str(next(site_packages, "")))

    def install(self) -> None:
        """Unpack the files and install the packages for this host's platform.

        Raises OSError on failure.
        """
        files = self.path / "files"
        if self.archive.exists() and not files.exists():
            unfinished = self.path / f"files-{os.urandom(4).hex()}"
            unfinished.mkdir()
            unpack(self.archive.read_bytes(), unfinished)
            unfinished.rename(files)

        if self._local_bundle.exists():
            self._install_packages()

    def _install_packages(self) -> None:
        """Run the bundle, which is a program that installs its packages in a given directory."""
        command = [sys.executable, "-I", str(self._local_bundle), str(self._local_environment)]
        installer = subprocess.run(command, capture_output=True, text=True, check=False)
        if installer.returncode != 0:
            last_line = installer.stderr.strip().split("\n")[-1]
            raise OSError(f"Cannot install the app's packages in {self.path}: {last_line}")

    def sync(self) -> None:
        """Flush everything to disk, so that no task reads a truncated file after a power cut."""
        for path in (*self.path.rglob("*"), self.path, self.path.parent):
            if not path.is_symlink():
                atomic_file.sync(path)

    def copy_to(self, target: Shipment) -> None:
        """Copy the uploads that this host can install. Raises OSError on failure."""
        uploads = {self.archive, self._local_bundle}.intersection(self.path.iterdir())
        atomic_file.make_folder(target.path)
        for path in uploads:
            with path.open("rb") as source, atomic_file.replacing(target.path / path.name) as copy:
                shutil.copyfileobj(source, copy, 1 << 20)
