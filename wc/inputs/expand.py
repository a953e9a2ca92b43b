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
from contextlib import closing
from functools import partial
from operator import attrgetter, itemgetter
from typing import Any

from faultline_common.files.redaction import printable, without_secret
from faultline_common.files.user_paths import FILE, descriptor_problem, is_literal, unescape
from faultline_common.wording import plural, sentence
from wc.errors import WordCountError
from wc.inputs import beginning, globs, listing, storage
from wc.inputs.encodings import HEAD_BYTES
from wc.inputs.parallel_check import check_all
from wc.jobs.input_findings import Findings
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
#: These hold the output of uncommitted tasks, which may be partial or repeated, and commit logs.
WORKING_DIRECTORIES = ("/_temporary/", "/_spark_metadata/")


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
        local_pattern = pattern.removeprefix(FILE)
        files = expand(local_pattern, reading, findings, none_ok=none_ok, progress=progress)
        return [_as_file_url(file) for file in files]

    if storage.is_url(pattern):
        files, problems = _expand_url(pattern, reading, findings)
    else:
        files, problems = _expand_local(pattern, reading, findings, progress)

    if problems:
        lines = "\n  ".join(_abridged(problems))
        inputs = plural(len(problems) + len(files), "input")
        raise InputError(f"{len(problems):,} of {inputs} cannot be read:\n  {lines}")
    if not files and not none_ok:
        raise InputError(_explain_no_match(pattern, findings))
    return files


def _as_file_url(file: InputFile) -> InputFile:
    """Describe a local file by its file:// URL, which has a version instead of an mtime."""
    url = FILE + file.path
    return file._replace(path=url, mtime_ns=storage.status(url).version)


def _expand_local(
    pattern: str, reading: Reading, findings: Findings | None, progress: Callable[[int], None]
) -> tuple[list[InputFile], list[str]]:
    """Return the valid files that match a local glob, and an error message for each invalid one."""
    # `progress` takes the number of files checked, which is still 0 during the listing.
    matches = _local_matches(pattern, progress=lambda: progress(0))
    matches = [match for match in matches if _is_committed(match[0], pattern, findings)]
    starts = range(0, len(matches), PROGRESS_FILES)
    batches = [matches[start : start + PROGRESS_FILES] for start in starts]

    files: list[InputFile] = []
    problems = []
    results = check_all(partial(_inspect_batch, reading), batches, findings)
    with closing(results):
        for file_tuples, batch_problems in results:
            files += map(InputFile._make, file_tuples)
            problems += batch_problems
            if len(batches) > 1:
                progress(len(files))
    return files, problems


def _local_matches(pattern: str, progress: Callable[[], None]) -> list[globs.Match]:
    """Return the matches of a local glob, sorted by path. Raises InputError."""
    if not os.path.isabs(pattern):
        raise InputError(
            f"{pattern} must be an absolute path, because each host has its own working directory."
        )

    # File names can contain brackets, so first see whether the pattern is simply a name.
    is_escaped_name = is_literal(pattern) and not os.path.isfile(pattern)
    name = unescape(pattern) if is_escaped_name else pattern
    if os.path.isdir(name):  # Path.is_dir would raise if the parent is inaccessible
        raise InputError(f"{name} is a directory. Use a glob such as '{pattern}/*.txt' instead.")
    if os.path.isfile(name):
        return [(name, False)]  # only a directory listing spares `inspect` the type check

    walk = globs.Walk(pattern, progress)
    matches = []
    try:
        for match in walk:
            matches.append(match)
            if len(matches) % PROGRESS_FILES == 0:
                progress()
            if len(matches) > MAX_FILES:
                raise InputError(
                    f"{pattern} matches more than {MAX_FILES:,} files. Use a narrower glob."
                )
    except OSError as error:
        raise InputError(f"{printable(error.filename or pattern)}: {error.strerror}.") from None

    if walk.denied:
        raise InputError(f"{pattern}: {_explain_denial(walk.denied)}")
    matches.sort(key=itemgetter(0))  # sorting by path is five times faster than by whole tuple
    return matches


def _explain_denial(folders: list[str]) -> str:
    names = ", ".join(_abridged([printable(folder) for folder in set(folders)]))
    return (
        f"The worker user ({_user()}) cannot access {names}. "
        "Choose other files, or grant access with "
        f"`setfacl -m u:{_user()}:rx {shlex.quote(printable(folders[0]))}`."
    )


def _is_committed(path: str, pattern: str, findings: Findings | None) -> bool:
    """Return False for a working file of Spark or Hadoop, and note that it is skipped."""
    for name in WORKING_DIRECTORIES:
        if name in path and name not in pattern:
            if findings:
                parent, _, _ = path.partition(name)
                findings.uncommitted.add(parent + name.removesuffix("/"))
            return False
    return True


def _inspect_batch(
    reading: Reading, matches: list[globs.Match], findings: Findings | None
) -> tuple[list[tuple[Any, ...]], list[str]]:
    """Return the valid files, as plain tuples, and an error message for each invalid file."""
    files = []
    problems = []
    for path, is_regular in matches:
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

    def report(checked_count: int) -> None:
        progress(len(files) + checked_count)

    for pattern in patterns:
        _reject_descriptor(pattern, in_process=in_process)

        # Thousands of patterns may name one file each, and `expand` reports no progress for those.
        if len(files) % PROGRESS_FILES == 0:
            progress(len(files))
        files += expand(pattern, reading, findings, none_ok=none_ok, progress=report)

    if len(patterns) == 1:
        return files  # already sorted, and without duplicates
    files_by_path = {file.path: file for file in files}
    return sorted(files_by_path.values(), key=attrgetter("path"))


def _reject_descriptor(pattern: str, *, in_process: bool) -> None:
    """Raise InputError for a path such as /dev/stdin, which is a different file in each process.

    Such a path is allowed if it exists and this process will read it (``in_process``).
    """
    if in_process and os.path.exists(pattern.removeprefix(FILE)):
        return
    if problem := descriptor_problem(pattern):
        raise InputError(problem)


def _abridged(names: list[str]) -> list[str]:
    """Return the first few names in order, followed by a count of the rest."""
    shown = sorted(names)[:MAX_LISTED]
    if len(names) > MAX_LISTED:
        shown.append(f"and {len(names) - MAX_LISTED} more")
    return shown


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

    descriptor = os.open(path, OPEN_FLAGS)
    try:
        status = os.fstat(descriptor)
        head = os.read(descriptor, HEAD_BYTES)
    finally:
        os.close(descriptor)

    _require_regular(path, status.st_mode)  # it may have been replaced in the meantime
    if len(head) != min(status.st_size, HEAD_BYTES):
        raise InputError(_explain_wrong_size(path, status.st_size))

    kind, whole, problem = beginning.examine(path, head, reading, findings)
    if problem:
        raise InputError(f"{printable(path)} {problem}")
    return InputFile(path, status.st_size, status.st_mtime_ns, kind, whole)


def _explain_wrong_size(path: str, reported_size: int) -> str:
    if os.stat(path).st_size != reported_size:
        return f"{printable(path)} is still being written. Try again when it is complete."
    return (
        f"{printable(path)}: The reported size ({reported_size} bytes) does not match the "
        "content. This is common in /proc and /sys. Copy the file and count the copy instead."
    )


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


def _explain_no_match(pattern: str, findings: Findings | None) -> str:
    """Say that a pattern matched nothing, and add any likely causes."""
    sentences = [f"No files match {pattern}."]
    if "[" in pattern.replace("[[]", ""):
        sentences.append("Square brackets are wildcards. To match a literal [, write [[].")
    if findings:
        sentences += findings.uncommitted_notes()
    return " ".join(sentences)


def _user() -> str:
    return pwd.getpwuid(os.getuid()).pw_name


def _expand_url(
    pattern: str, reading: Reading, findings: Findings | None
) -> tuple[list[InputFile], list[str]]:
    """Return the valid files that match a URL pattern, and an error message for each invalid one.

    Raises OSError if the remote store is unreachable or rejects the lookup.
    """
    matches = [file for file in listing.find(pattern) if _is_committed(file.url, pattern, findings)]
    with ThreadPoolExecutor(CONNECTIONS) as pool:
        results = list(pool.map(partial(_inspect_remote, reading, findings), matches))

    files = [result for result in results if isinstance(result, InputFile)]
    problems = [result for result in results if isinstance(result, str)]
    return files, problems


def _inspect_remote(
    reading: Reading, findings: Findings | None, file: listing.RemoteFile
) -> InputFile | str:
    """Return a remote file's size, version and format, or the reason why it cannot be counted."""
    size, version = storage.status_of(file.info)
    try:
        with storage.translate_errors(file.url, "read"):
            head = file.system.cat_file(file.path, start=0, end=HEAD_BYTES) if size else b""
        kind, whole, problem = beginning.examine(file.url, head, reading, findings)
    except storage.StorageError as error:
        return str(error)
    except OSError as error:  # for example, there is too little memory to decompress it
        return f"{printable(file.url)}: {sentence(error.strerror or error)}"

    if problem:
        return f"{without_secret(file.url)} {problem}"
    return InputFile(file.url, size, version, kind, whole)
