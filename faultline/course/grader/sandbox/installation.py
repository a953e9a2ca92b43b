"""Copy a submission into the sandbox, configure it for a run, and load its Redis functions.

Submissions use either the course's current layout (config.json) or its older one (constants.py).
"""

from __future__ import annotations

import ast
import glob
import json
import os
import re
import shutil
from contextlib import suppress
from dataclasses import astuple
from pathlib import Path
from typing import Any

from redis.exceptions import ConnectionError, RedisError

from faultline.course.grader.sandbox.sandbox_messages import Task
from faultline.course.grader.sandbox.user_processes import give_access
from faultline.course.lab_contract import STREAM

SOURCE, HOME, DATA, DOUBLED = map(Path, ("/submission", "/home/student", "/data", "/doubled"))
CLIENTS = Path(__file__).parent / "clients"
#: The log file that the course uses, and the file where our client reports a fatal error.
LOG, REPORT = "/tmp/wc.log", "/tmp/client-report"  # noqa: S108 - inside the sandbox
#: The file where our client reports a problem with `MyRedis.top()`.
TOP_REPORT = f"{REPORT}-top"
#: The work that a submission may do in its client.py, and a pattern that the file must then match.
CLIENT_DUTIES = {"setup": rb"\S", "takeovers": rb"claim", "checkpoints": rb"bgsave|checkpoint"}
NAMES = {"IN": STREAM, "FNAME": "fname", "COUNT": "count"}
#: Files larger than this many bytes are assumed to be data, and are symlinked instead of copied.
LARGE = 1 << 20
LIBRARY = "mylib.lua"


class CannotInstall(Exception):
    """Raised when a submission cannot be copied into the sandbox."""


def _settings(task: Task) -> dict[str, Any]:
    """Return the settings for a run, with keys for both the current and the older course layout."""
    normal, crashing, sleeping = astuple(task.test.workers)
    data = task.data.replace(str(DATA), f"{DOUBLED}/*", 1) if task.doubled else task.data
    return {
        "LOGFILE": LOG,
        "DATA_PATH": data,
        "GLOB": data,
        "N_FILES": len(input_files(task)) * (2 if task.doubled else 1),
        "N_WORKERS": normal + crashing + sleeping,
        "N_NORMAL_WORKERS": normal,
        "N_CRASHING_WORKERS": crashing,
        "N_SLEEPING_WORKERS": sleeping,
        "N_CPULIMIT": 10,  # percent of a core
        "CHECKPOINT_INTERVAL": 1,
        "REDIS_DOWNTIME": int(task.fault == "redis"),
        "IS_RAFT": False,
    }


def client_arguments(task: Task) -> list[str]:
    """Return the Python arguments that start the grader's client, or the submission's own."""
    if task.keep_client:
        return ["client.py"]
    own = {"FAULT": task.fault, "OLDER": has_older_layout(), "IN": STREAM}
    own |= {"REPORT": REPORT, "TOP_REPORT": TOP_REPORT}
    return [str(CLIENTS / "client.py"), json.dumps(_settings(task) | own)]


def variables() -> dict[str, str]:
    """Return the environment variables for the submission's programs."""
    environment = os.environ | {"PYTHONPATH": str(CLIENTS)}  # for sitecustomize.py
    environment.pop("PYTHONPYCACHEPREFIX", None)
    return environment


def client_duties(task: Task) -> list[str]:
    """Return the work that may be left undone because the submission's client.py is not run."""
    path = HOME / "client.py"
    if task.keep_client or path.is_symlink() or not path.is_file():
        return []
    code = path.read_bytes().lower()
    return [duty for duty, pattern in CLIENT_DUTIES.items() if re.search(pattern, code)]


def uses_pipelines() -> bool:
    """Return whether the submission's code may send several commands to Redis at once."""
    files = (path for path in SOURCE.rglob("*.py") if path.is_file() and not path.is_symlink())
    return any(re.search(rb"\.(pipeline|transaction)\b", path.read_bytes()) for path in files)


def input_files(task: Task) -> list[Path]:
    return sorted(filter(Path.is_file, map(Path, glob.iglob(task.data, recursive=True))))


def _link(files: list[Path], folder: Path) -> None:
    """Create symlinks to the input files in ``folder``, with the file names rotated.

    Names are only exchanged between files with the same extension. This exposes submissions that
    skip files by name or position.
    """
    for suffix in {path.suffix for path in files}:
        same = [path for path in files if path.suffix == suffix]
        for name, target in zip(same, same[1:] + same[:1], strict=True):
            link = folder / name.relative_to(DATA)
            link.parent.mkdir(parents=True, exist_ok=True)
            link.symlink_to(target)


def install(task: Task) -> str:
    """Install the submission in the student's home directory.

    Return the Redis key under which the submission stores its counts.

    Raises CannotInstall if the submission cannot be copied into the sandbox.
    """
    _copy()
    values = _settings(task)
    for copy in ("a", "b") if task.doubled else ():
        _link(input_files(task), DOUBLED / copy)
    if has_older_layout():
        names = {**NAMES, **_constants()}
        # Keep the original type (bytes or str), because the submission may compare against it.
        values["IN"] = STREAM.encode() if isinstance(names["IN"], bytes) else STREAM
        with (HOME / "constants.py").open("a") as file:
            file.writelines(f"\n{name} = {value!a}" for name, value in values.items())
            file.write("\n")
    else:
        submitted = {}
        with suppress(OSError, ValueError):
            # json.loads() accepts a byte order mark only when it is given bytes.
            submitted = dict(json.loads((HOME / "config.json").read_bytes()))
        names = {**NAMES, **submitted, "IN": STREAM}
        _replace("config.json", json.dumps({**names, **values}, indent=2))
    give_access(HOME, task.user)
    count = names["COUNT"]
    return count.decode(errors="surrogateescape") if isinstance(count, bytes) else str(count)


def _copy() -> None:
    """Copy the submission, and add lowercase symlinks so that `Worker.py` imports as `worker`."""
    try:
        shutil.copytree(SOURCE, HOME, symlinks=True, copy_function=_copy_file, dirs_exist_ok=True)
    except shutil.Error as error:
        path, _, reason = error.args[0][0]
        name = Path(path).relative_to(SOURCE)
        raise CannotInstall(f"Cannot copy {name} from the submission: {reason}") from None
    for path in [*HOME.glob("*.*")]:
        if not os.path.lexists(other := path.with_name(path.name.lower())):
            other.symlink_to(path.name)


def _copy_file(source: str, target: str) -> None:
    if os.path.getsize(source) > LARGE:
        os.symlink(source, target)
    else:
        shutil.copy(source, target)


def _constants() -> dict[str, Any]:
    """Return the literal assignments in constants.py as a dict, without running the file."""
    values: dict[str, Any] = {}
    with suppress(OSError, SyntaxError, ValueError):
        for node in ast.parse((HOME / "constants.py").read_bytes()).body:
            if isinstance(node, ast.Assign | ast.AnnAssign) and node.value:
                targets = node.targets if isinstance(node, ast.Assign) else [node.target]
                with suppress(ValueError):
                    value = ast.literal_eval(node.value)
                    values |= {name.id: value for name in targets if isinstance(name, ast.Name)}
    return values


def _replace(name: str, text: str) -> None:
    path = HOME / name
    if path.is_dir():
        shutil.rmtree(path)
    path.unlink(missing_ok=True)  # it may be a link
    path.write_text(text)


def has_older_layout() -> bool:
    return not (HOME / "config.json").exists() and (HOME / "constants.py").exists()


def load_library(redis: Any) -> str:
    """Load mylib.lua (or the only Lua file) into Redis. Return the error, or "" on success.

    The file is first sent unchanged, as with the course's `redis-cli -x FUNCTION LOAD`. If Redis
    rejects a file that is not plain UTF-8, the file is converted in place and sent again.
    """
    files = list(HOME.glob("*.lua"))
    path = HOME / LIBRARY
    if not path.is_file():
        if len(files) != 1 or not files[0].is_file():
            return ""
        path = files[0]
    source = path.read_bytes()
    error, text = _load(redis, source), _as_utf8(source)
    if error and text != source:
        path.write_bytes(text)
        error = _load(redis, text)
    # A file without a library header is probably a script for EVAL.
    if not error or (path.name != LIBRARY and not text.startswith(b"#!")):
        return ""
    return f"{path.name}: {re.sub(r'@?user_function: ?', 'line ', error)}"


def _load(redis: Any, source: bytes) -> str:
    try:
        redis.function_load(source, replace=True)
    except ConnectionError:
        raise
    except (RedisError, UnicodeError) as error:
        return str(error)
    return ""


def _as_utf8(source: bytes) -> bytes:
    """Convert source code to UTF-8 without a byte order mark."""
    encoding = json.detect_encoding(source)  # this works for any text that starts with ASCII
    return source if encoding == "utf-8" else source.decode(encoding, errors="replace").encode()
