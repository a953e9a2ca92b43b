"""Run a command with the probe in each of its Python processes, and collect what they send."""

import compileall
import marshal
import os
import shutil
import socket
import subprocess
import sysconfig
import zlib
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from socketserver import StreamRequestHandler, ThreadingUnixStreamServer
from tempfile import TemporaryDirectory
from threading import Thread

import coverage.tracer

STANDARD_LIBRARY = Path(sysconfig.get_path("stdlib"))
PROBE_PACKAGE = "faultline_coverage"
START_PROBE = f"import {PROBE_PACKAGE}.probe\n"
#: The tracer packs an arc into two line numbers of this many bits, followed by their sign bits.
LINE_BITS = 28

#: A jump from one line to another. A negative line is the entry to or exit from a function.
Arc = tuple[int, int]


@dataclass(frozen=True)
class Measurement:
    exit_code: int
    arcs_by_path: dict[str, set[Arc]]


def measure(
    command: Sequence[str], sources: Iterable[Path], site_packages: Path | None = None
) -> Measurement:
    """Run a command, and return the parts of ``sources`` that ran. This requires root.

    If an environment's processes have a `sitecustomize` of their own, which hides ours, pass its
    ``site_packages``. They then start the probe from a .pth file.
    """
    # scripts/test removes its cache even if this process is killed.
    with TemporaryDirectory(dir=os.environ.get("FAULTLINE_TEST_CACHE")) as folder:
        library = Path(folder, "library")
        command = _with_private_copy(command, STANDARD_LIBRARY, library)
        _install_probe(library, sources)
        if site_packages:
            packages = Path(folder, "packages")
            command = _with_private_copy(command, site_packages, packages)
            (packages / f"{PROBE_PACKAGE}.pth").write_text(START_PROBE)

        environment = os.environ | {"FAULTLINE_COVERAGE": "1"}
        with _collecting(library / PROBE_PACKAGE / "socket") as packed_arcs:
            exit_code = subprocess.call(command, env=environment)

    arcs_by_path = {}
    for path, arcs in packed_arcs.items():
        arcs_by_path[path] = {_unpack(arc) for arc in arcs}
    return Measurement(exit_code, arcs_by_path)


def _with_private_copy(command: Sequence[str], original: Path, copy: Path) -> list[str]:
    """Copy a directory, and wrap the command so that it sees the copy instead of the original."""
    subprocess.run(["cp", "--archive", original, copy], check=True)
    script = 'mount --bind "$1" "$2" && shift 2 && exec "$@"'
    return ["unshare", "--mount", "sh", "-c", script, "sh", str(copy), str(original), *command]


def _install_probe(library: Path, sources: Iterable[Path]) -> None:
    package = library / PROBE_PACKAGE
    shutil.rmtree(package, ignore_errors=True)  # this process may itself be measured
    package.mkdir()
    (package / "__init__.py").touch()
    (package / "checksums.py").write_text(f"PATHS_BY_CHECKSUM = {_paths_by_checksum(sources)!r}\n")
    shutil.copy(Path(__file__).with_name("probe.py"), package)
    shutil.copy(coverage.tracer.__file__, package)
    compileall.compile_dir(package, quiet=1)

    hook = library / "sitecustomize.py"
    hook.unlink(missing_ok=True)  # on Debian, this is a link to the machine's file in /etc
    hook.write_text(START_PROBE)
    subprocess.run(["chmod", "-R", "a+rX", package, hook], check=True)


def _paths_by_checksum(sources: Iterable[Path]) -> dict[int, str]:
    paths = {}
    for path in sources:
        if content := path.read_bytes():
            paths[zlib.crc32(content)] = str(path)
    return paths


@contextmanager
def _collecting(address: Path) -> Iterator[dict[str, set[int]]]:
    """Yield a dictionary that holds all the probes' arcs once the block has ended."""
    packed_arcs = defaultdict(set)

    class Handler(StreamRequestHandler):
        timeout = 60  # seconds, in case a test has suspended the sender

        def handle(self) -> None:
            try:
                message = marshal.loads(self.rfile.read())
            except (EOFError, TimeoutError):  # the sender was killed or suspended
                return
            for path, arcs in message.items():
                packed_arcs[path].update(arcs)

    class Collector(ThreadingUnixStreamServer):
        request_queue_size = socket.SOMAXCONN

    with Collector(str(address), Handler) as collector:
        address.chmod(0o666)
        Thread(target=collector.serve_forever).start()
        try:
            yield packed_arcs
            _wait_for_backlog(address)
        finally:
            collector.shutdown()


def _wait_for_backlog(address: Path) -> None:
    """Wait until the collector has accepted every connection that was made before this call."""
    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect(str(address))
        connection.shutdown(socket.SHUT_WR)
        connection.recv(1)


def _unpack(packed: int) -> Arc:
    rest, start = divmod(packed, 1 << LINE_BITS)
    signs, end = divmod(rest, 1 << LINE_BITS)
    if signs & 1:
        start = -start
    if signs & 2:
        end = -end
    return start, end
