"""Expand a job's globs, in paths or URLs, and check the matching files before the job starts.

This runs as the worker user and reports all unreadable files up front, instead of letting their
splits fail one by one.
"""

from __future__ import annotations

import os
import pwd
import shlex
import stat
from collections.abc import Callable, Collection
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from functools import partial
from operator import itemgetter
from pathlib import Path
from typing import Any

from faultline_common.files.redaction import is_link, printable, without_secret
from faultline_common.files.user_paths import FILE, descriptor_problem, escape, is_literal, unescape
from faultline_common.wording import plural, sentence
from wc.errors import WordCountError
from wc.inputs import beginning, globs, listing, s3, storage
from wc.inputs.encodings import HEAD_BYTES
from wc.inputs.parallel_check import check_all
from wc.jobs.findings import Findings
from wc.jobs.job_options import Reading
from wc.jobs.manifests.manifest import InputFile

#: Maximum number of paths to list in an error message.
MAX_LISTED = 5
#: Maximum number of files in a job.
MAX_FILES = 10_000_000
#: Files are checked in batches of this size. Progress is reported for each batch and directory.
PROGRESS_FILES = 256
#: O_NONBLOCK prevents a hang if the file has been replaced by a pipe.
OPEN_FLAGS = os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK | os.O_NOCTTY
#: Maximum number of remote files to examine concurrently. Each uses one connection.
CONNECTIONS = 64


class InputError(WordCountError):
    """No files match the input pattern, or some of the files cannot be read."""


def expand(
    pattern: str,
    reading: Reading,
    findings: Findings | None = None,
    *,
    none_ok: bool = False,
    progress: Callable[[int], None] = lambda _: None,
) -> list[InputFile]:
    """Return the regular files that match ``pattern``, sorted by path. ``**`` is recursive.

    Anything worth reporting is added to ``findings``. Set ``none_ok`` to accept a pattern with no
    matches. ``progress`` is called periodically with the number of files checked so far. Raises
    InputError, or ValueError for an unknown tokenizer.
    """
    if pattern.startswith(f"{FILE}/"):
        local = expand(pattern[len(FILE) :], reading, findings, none_ok=none_ok, progress=progress)
        return [
            file._replace(path=FILE + file.path, mtime_ns=storage.status(FILE + file.path).version)
            for file in local
        ]
    if storage.is_url(pattern):
        files, problems = _expand_url(pattern, reading, findings)
    else:
        files, problems = _expand_local(pattern, reading, findings, progress)

    if problems:
        lines = "\n  ".join(_abridged(problems))
        inputs = plural(len(problems) + len(files), "input")
        raise InputError(f"{len(problems):,} of {inputs} cannot be read:\n  {lines}")
    if not files and not none_ok:
        reason = "" if storage.is_url(pattern) else _no_match_reason(pattern)
        notes = findings.uncommitted_notes() if findings else []
        raise InputError(" ".join([f"No files match {pattern}.{reason}", *notes]))
    return files


def _expand_local(
    pattern: str, reading: Reading, findings: Findings | None, progress: Callable[[int], None]
) -> tuple[list[InputFile], list[str]]:
    """Like `_expand_url`, for a local glob."""
    if not os.path.isabs(pattern):
        raise InputError(
            f"{pattern} must be an absolute path, because each host has its own working directory."
        )
    name = unescape(pattern) if is_literal(pattern) and not os.path.isfile(pattern) else pattern
    if os.path.isdir(name):  # Path.is_dir would raise if the parent is inaccessible
        raise InputError(f"{name} is a directory. Use a glob such as '{pattern}/*.txt' instead.")
    paths = _list(pattern, name, lambda: progress(0))
    paths = [match for match in paths if _is_committed(match[0], pattern, findings)]
    batches = [paths[at : at + PROGRESS_FILES] for at in range(0, len(paths), PROGRESS_FILES)]
    files: list[InputFile] = []
    problems = []
    with closing(check_all(partial(_inspect_batch, reading), batches, findings)) as results:
        for valid, invalid in results:
            files += map(InputFile._make, valid)
            problems += invalid
            if len(batches) > 1:
                progress(len(files))
    return files, problems


def _list(pattern: str, name: str, progress: Callable[[], None]) -> list[tuple[str, bool]]:
    """Return (path, is_regular) for the file called ``name``, or else for each match, in order."""
    if os.path.isfile(name):  # File names can contain brackets.
        return [(name, False)]
    paths, walk = [], globs.Walk(pattern, progress)
    try:
        for match in walk:
            paths.append(match)
            if len(paths) % PROGRESS_FILES == 0:
                progress()
            if len(paths) > MAX_FILES:
                raise InputError(
                    f"{pattern} matches more than {MAX_FILES:,} files. Use a narrower glob."
                )
    except OSError as error:  # never skip files silently
        raise InputError(f"{printable(error.filename or pattern)}: {error.strerror}.") from None
    if walk.denied:
        denied = ", ".join(_abridged([printable(path) for path in set(walk.denied)]))
        raise InputError(
            f"{pattern}: The worker user ({_user()}) cannot access {denied}. "
            "Choose other files, or grant access with "
            f"`setfacl -m u:{_user()}:rx {shlex.quote(printable(walk.denied[0]))}`."
        )
    paths.sort(key=itemgetter(0))  # sorting by path is five times faster than by whole tuple
    return paths


def _is_committed(path: str, pattern: str, findings: Findings | None) -> bool:
    """Return False for a working file of Spark or Hadoop, and note that it is skipped."""
    if (directory := globs.working_directory(path, pattern)) and findings:
        findings.uncommitted.add(directory)
    return not directory


def _inspect_batch(
    reading: Reading, paths: list[tuple[str, bool]], findings: Findings | None
) -> tuple[list[tuple[Any, ...]], list[str]]:
    """Return the valid files, and an error message for each invalid file."""
    files, problems = [], []
    for path, is_regular in paths:
        try:
            if (file := inspect(path, reading, is_regular, findings)) is not None:
                files.append(tuple(file))  # A plain tuple is much faster to pickle.
        except OSError as error:
            problems.append(failure_reason(path, error))
        except InputError as error:
            problems.append(str(error))
    return files, problems


def expand_all(
    patterns: Collection[str],
    reading: Reading,
    findings: Findings | None = None,
    *,
    none_ok: bool = False,
    in_process: bool = False,
    progress: Callable[[int], None] = lambda _: None,
) -> list[InputFile]:
    """Return the files that match any of the patterns, deduplicated and sorted by path.

    Raises the same errors as ``expand``. Unless ``none_ok`` is set, every pattern must match.
    Set ``in_process`` if this process will read the files, which allows a redirected /dev/stdin.
    """
    files: list[InputFile] = []

    def report(seen: int) -> None:
        progress(len(files) + seen)

    for pattern in patterns:
        is_readable = in_process and os.path.exists(pattern.removeprefix(FILE))
        if not is_readable and (problem := descriptor_problem(pattern)):
            raise InputError(problem)
        if len(files) % PROGRESS_FILES == 0:
            progress(len(files))
        files += expand(pattern, reading, findings, none_ok=none_ok, progress=report)
    if len(patterns) == 1:
        return files
    files = list({file.path: file for file in files}.values())
    files.sort(key=itemgetter(0))
    return files


def _abridged(names: list[str]) -> list[str]:
    more = [f"and {len(names) - MAX_LISTED} more"] if len(names) > MAX_LISTED else []
    return [*sorted(names)[:MAX_LISTED], *more]


def inspect(
    path: str, reading: Reading, is_regular: bool = False, findings: Findings | None = None
) -> InputFile | None:
    """Return a file's current size, mtime and format, or None if the path is a directory.

    The file type is checked first, because opening a pipe or device can hang. To save that system
    call, pass ``is_regular=True`` if the directory listing already shows a regular file. Raises
    OSError, or InputError if the file cannot be counted.
    """
    if not is_regular:
        mode = os.stat(path).st_mode
        if stat.S_ISDIR(mode):
            return None
        _require_regular(path, mode)
    file = os.open(path, OPEN_FLAGS)
    try:
        status = os.fstat(file)
        head = os.read(file, HEAD_BYTES)
    finally:
        os.close(file)
    _require_regular(path, status.st_mode)
    if len(head) != min(status.st_size, HEAD_BYTES):
        if os.stat(path).st_size != status.st_size:
            raise InputError(
                f"{printable(path)} is still being written. Try again when it is complete."
            )
        raise InputError(
            f"{printable(path)}: The reported size ({status.st_size} bytes) does not match the "
            "content. This is common in /proc and /sys. Copy the file and count the copy instead."
        )
    kind, whole, reason = beginning.examine(path, head, reading, findings)
    if reason:
        raise InputError(f"{printable(path)} {reason}")
    return InputFile(path, status.st_size, status.st_mtime_ns, kind, whole)


def _require_regular(path: str, mode: int) -> None:
    if stat.S_ISFIFO(mode):
        raise InputError(
            f"{printable(path)} is not a regular file. A pipe can only be read once, but a job "
            "reads its input several times. Save the data to a file, and count that instead."
        )
    if not stat.S_ISREG(mode):
        raise InputError(f"{printable(path)} is not a regular file.")


def failure_reason(path: str, error: OSError) -> str:
    """Explain why a file cannot be read and how to fix it."""
    path = printable(path)
    if not isinstance(error, PermissionError):
        return f"{path}: {sentence(error.strerror or error)}"
    return (
        f"{path} is not readable by the worker user ({_user()}). "
        "Grant access with `chmod` or `setfacl`."
    )


def _no_match_reason(pattern: str) -> str:
    """Return a hint about why a pattern matched nothing, or "" if there is no obvious cause.

    This looks for unescaped brackets and inaccessible parent directories.
    """
    parts = pattern.split("/")
    for depth in range(len(parts), 1, -1):
        path = "/".join(parts[:depth])
        if "[" in parts[depth - 1] and os.path.exists(path):
            escaped = "/".join([path.replace("[", "[[]"), *parts[depth:]])
            return (
                f" {path} exists, but square brackets are wildcards in a glob. "
                f"To match a literal [, write [[], as in '{escaped}'."
            )
    for folder in reversed(Path(pattern).parents):
        if folder.is_dir() and not os.access(folder, os.X_OK | os.R_OK):
            return (
                f" The worker user ({_user()}) cannot access {folder}. "
                f"Move the files, or grant access with `setfacl -m u:{_user()}:rx {folder}`."
            )
    return ""


def _user() -> str:
    return pwd.getpwuid(os.getuid()).pw_name


def _expand_url(
    pattern: str, reading: Reading, findings: Findings | None
) -> tuple[list[InputFile], list[str]]:
    """Find the files that match a URL pattern.

    Returns the valid files, sorted by URL, and an error message for each invalid file.

    Raises OSError if the remote store is unreachable or rejects the lookup.
    """
    is_glob = globs.is_glob(pattern)
    if not (is_glob or globs.has_query(pattern)):
        pattern = unescape(pattern)
    s3.require_credentials(pattern)
    system, name = storage.filesystem(pattern) if is_glob else storage.source(pattern)
    scheme, _, location = pattern.partition("://")
    with storage.translate_errors(pattern, "list" if is_glob else "read"):
        matches: dict[str, Any] = {}
        if is_glob:
            matches = listing.glob(system, name)
        elif is_link(pattern):
            matches[name] = system.info(name)
        elif _is_unsupported_key(system, name):
            return [], [_rejection(pattern)]
        else:
            with suppress(FileNotFoundError):
                matches[name] = system.info(name)

    def examine(path: str) -> InputFile | str | None:
        """Return a file's metadata, or an error message if the file cannot be counted.

        Returns None for a directory or a skipped file.
        """
        # fsspec's paths include a bucket, but not a server.
        server = location.partition("/")[0] if path.startswith("/") and scheme != "memory" else ""
        url = path if is_link(path) else f"{scheme}://{server}{path}"
        if matches[path]["type"] != "file" or not _is_committed(url, pattern, findings):
            return None
        if is_glob and listing.is_unsupported(system, path):
            return _rejection(url)
        size, version = storage.status_of(matches[path])
        try:
            with storage.translate_errors(url, "read"):
                head = system.cat_file(path, start=0, end=HEAD_BYTES) if size else b""
            kind, whole, reason = beginning.examine(url, head, reading, findings)
        except storage.StorageError as error:
            return str(error)
        except OSError as error:  # for example, there is too little memory to decompress it
            return f"{printable(url)}: {sentence(error.strerror or error)}"
        if reason:
            return f"{without_secret(url)} {reason}"
        return InputFile(url, size, version, kind, whole)

    with ThreadPoolExecutor(CONNECTIONS) as pool:
        found = list(pool.map(examine, sorted(matches)))
    files = [file for file in found if isinstance(file, InputFile)]
    return files, [problem for problem in found if isinstance(problem, str)]


def _is_unsupported_key(system: Any, path: str) -> bool:
    """Return True if the key exists but obstore cannot read it. It would read "/a" as "a"."""
    with suppress(OSError):  # reading a single file does not require permission to list
        return listing.is_unsupported(system, path) and path in listing.glob(system, escape(path))
    return False


def _rejection(url: str) -> str:
    return f"{printable(url)}: {storage.KEY_RULE} Rename the object, or leave it out of the input."
