"""Start the agent on a host whose environment may be missing, damaged or of another release.

The controller sends this file's source to the host's own Python (provision/connect/bootstrap.py),
so it may only use the standard library. It describes the host, and the controller replies with the
directories that have the agent's code, or else with the code itself, as wheels.

The wheels are imported from memory. The agent therefore starts on a disk that is full or read-only,
no other user can tamper with it, and it leaves nothing behind.
"""

import gc
import io
import json
import marshal
import os
import stat
import sys
from importlib.machinery import EXTENSION_SUFFIXES, ExtensionFileLoader, ModuleSpec
from importlib.util import MAGIC_NUMBER, cache_from_source
from types import ModuleType

#: Starts the line that describes the host, and separates it from what the login shell printed.
OFFER = "faultline bootstrap "
#: The letters with which `find -printf %y` names the types of files.
FILE_TYPES = {stat.S_IFREG: "f", stat.S_IFDIR: "d", stat.S_IFLNK: "l"}
PYC_HEADER_BYTES = 16


def is_intact(environment: str) -> bool:
    """Return True if a Python environment still has every file that its installer listed.

    Additional files are allowed. See LIST_FILES in provision/software/installer.py for the format.
    """
    try:
        with open(f"{environment}/.complete", "rb") as marker:
            is_ours = os.fstat(marker.fileno()).st_uid == os.geteuid()
            lines = os.fsdecode(marker.read()).splitlines()

        is_complete = bool(lines) and lines[-1].endswith(" .")  # the directory itself comes last
        return is_ours and is_complete and all(_is_unchanged(environment, line) for line in lines)
    except (OSError, ValueError):
        return False


def _is_unchanged(environment: str, line: str) -> bool:
    name = "." if line.endswith(" .") else line[line.index(" ./") + 1 :]
    path = f"{environment}/{name}"
    status = os.lstat(path)

    kind = FILE_TYPES.get(stat.S_IFMT(status.st_mode))
    details = ""
    if kind == "f":
        details = f"{status.st_size} {status[stat.ST_MTIME]}"
    elif kind == "l":
        details = os.readlink(path)
    return line == f"{kind} {stat.S_IMODE(status.st_mode):o} {status.st_uid} {details} {name}"


def others_can_write(path: str) -> bool:
    """Return True if a user other than us and root can replace what is in a directory.

    A sticky directory such as /tmp is safe. The owner of / counts as root, because the real root
    user has another ID inside a user namespace.
    """
    status = os.stat(path)
    if status.st_uid not in (0, os.geteuid(), os.stat("/").st_uid):
        return True
    return bool(status.st_mode & 0o022) and not status.st_mode & stat.S_ISVTX


def trusted_environment(folder: str) -> str:
    """Return the path of the host's environment, or "" if it is not safe to import from."""
    environment = os.path.realpath(f"{folder}/env")
    if not is_intact(environment):
        return ""

    parent = environment
    while (parent := os.path.dirname(parent)) != "/":
        if others_can_write(parent):
            return ""
    return environment


class WheelImporter:
    """Imports modules from wheels that are only in memory."""

    def __init__(self, wheels: list[bytes]) -> None:
        import zipfile  # noqa: PLC0415 - slow, and an installed agent does not need it

        archives = [zipfile.ZipFile(io.BytesIO(wheel)) for wheel in wheels]
        self._archives = {name: archive for archive in archives for name in archive.namelist()}
        self._extension_count = 0

    def find_spec(self, name: str, *_: object) -> ModuleSpec | None:
        stem = name.replace(".", "/")
        for file in (f"{stem}/__init__.py", f"{stem}.py"):
            if file in self._archives:
                is_package = file.endswith("/__init__.py")
                return ModuleSpec(name, self, origin=file, is_package=is_package)  # type: ignore[arg-type]

        for suffix in EXTENSION_SUFFIXES:
            if stem + suffix in self._archives:
                path = self._in_memory_file(self._read(stem + suffix))
                return ModuleSpec(name, ExtensionFileLoader(name, path), origin=path)
        return None

    def create_module(self, spec: ModuleSpec) -> None:
        """Let Python create the module in the usual way."""

    def exec_module(self, module: ModuleType) -> None:
        file = module.__spec__.origin  # type: ignore[union-attr]
        module.__file__ = f"{os.devnull}/{file}"  # a path that nobody can create

        bytecode_file = cache_from_source(str(file))
        bytecode = self._read(bytecode_file) if bytecode_file in self._archives else b""
        if bytecode.startswith(MAGIC_NUMBER):
            code = marshal.loads(bytecode[PYC_HEADER_BYTES:])  # noqa: S302 - our own
        else:
            code = compile(self._read(str(file)), module.__file__, "exec", dont_inherit=True)
        exec(code, vars(module))  # noqa: S102

    def _read(self, name: str) -> bytes:
        return self._archives[name].read(name)

    def _in_memory_file(self, content: bytes) -> str:
        """Return a path for the dynamic linker, which can only load an extension from a file."""
        with open(_memfd_create(), "wb", closefd=False) as file:
            file.write(content)

            # The linker never loads a path twice, and a handler may reuse a descriptor's number.
            self._extension_count += 1
            return f"/proc/self/fd/{'./' * self._extension_count}{file.fileno()}"


def _memfd_create() -> int:
    if hasattr(os, "memfd_create"):
        return os.memfd_create("faultline")

    import ctypes  # noqa: PLC0415 - only for builds that lack the function, such as conda-forge's

    close_on_exec = 1
    return int(ctypes.CDLL(None).memfd_create(b"faultline", close_on_exec))


def main(folder: str) -> None:
    gc.disable()  # until the server has been imported
    offer = {
        "python": sys.version_info[:3],
        "machine": os.uname().machine,
        "interpreter": sys.executable,
        "environment": trusted_environment(folder),
    }
    print(OFFER + json.dumps(offer), flush=True)

    # The controller sends nothing more until the agent has started, so buffering loses nothing.
    answer = json.loads(sys.stdin.buffer.readline())
    sys.path += answer["directories"]
    if "bytecode" in answer:
        sys.pycache_prefix, sys.dont_write_bytecode = answer["bytecode"]
    if wheels := [sys.stdin.buffer.read(size) for size in answer["wheel_sizes"]]:
        sys.meta_path.insert(0, WheelImporter(wheels))

    from provision.agent import server  # noqa: PLC0415 - it has only just become available

    server.main(folder)


if __name__ == "__main__":
    main(sys.argv[1])
