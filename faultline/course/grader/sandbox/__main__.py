"""The sandbox's entry point, which reads a `Task` and prints an `Outcome`.

    python -m faultline.course.grader.sandbox PYTHON SERVER < task.json

With --no-sandbox, the same code runs directly on the machine. It must therefore touch only the
files in paths.py, and the processes that run_reaper.py finds.
"""

from __future__ import annotations

import json
import os
import shutil
import socket
import subprocess
import sys
from dataclasses import replace
from traceback import format_exc

from faultline.course.grader.sandbox import installation, load, one_server_run, paths, run_reaper
from faultline.course.grader.sandbox.captured_output import error_replies
from faultline.course.grader.sandbox.lab5 import scenarios
from faultline.course.grader.sandbox.lab5.network import ADDRESSES
from faultline.course.grader.sandbox.lab_tests import Runtime
from faultline.course.grader.sandbox.sandbox_messages import Outcome, Task
from faultline.course.grader.sandbox.search import launcher
from faultline.course.grader.sandbox.user_processes import as_user, is_rootless

RUNNERS = {
    Runtime.ONE_SERVER: one_server_run.run,
    Runtime.HOSTS: scenarios.run,
    Runtime.SEARCH: launcher.run,
}


def main() -> None:
    run_reaper.fork()
    task = Task(**json.load(sys.stdin))
    python, server = sys.argv[1:]
    _create_system_files(task)
    _check_programs(task, python, server)
    print("{}", flush=True)  # signal that the sandbox started, in case the submission breaks it

    load.start(task.cores)
    outcome = replace(
        _run_test(task, python, server),
        rootless=is_rootless() and paths.IS_SANDBOXED,
        busy=load.busy(),
        replies=error_replies(task.user),
    )
    print(paths.as_in_sandbox(json.dumps(vars(outcome))), flush=True)
    os._exit(0)  # threads may still be blocked on a hung Redis


def _create_system_files(task: Task) -> None:
    """Create the files that a submission can expect on any machine."""
    hosts = [f"127.0.0.1 localhost {socket.gethostname()}\n", "::1 localhost\n"]
    if task.test.needs_hosts:
        hosts += [f"{address} {host}\n" for host, address in ADDRESSES.items()]
    (paths.ETC / "hosts").write_text("".join(hosts))

    (paths.ETC / "passwd").write_text(f"student:x:{task.user}:{task.user}::{paths.HOME}:/bin/sh\n")

    if valkey_cli := shutil.which("valkey-cli"):
        (paths.RUN / "redis-cli").symlink_to(valkey_cli)  # the last directory on PATH


def _check_programs(task: Task, python: str, server: str) -> None:
    """Exit with an error if the submission's user cannot run Python or Redis."""
    for program, *arguments in ([python, "-c", "import redis"], [server, "--version"]):
        # setpriv still has root's privileges when it starts a program, so let `env` do that.
        result = subprocess.run(
            as_user(task.user, "env", program, *arguments),
            env=installation.variables(),
            capture_output=True,
            text=True,
            check=False,
        )
        if result.returncode:
            sys.exit(
                f"The submission's user cannot run {program}: {result.stderr.strip()}\n"
                "Use a Python (--python) and a Redis (on your PATH) that all users can run."
            )


def _run_test(task: Task, python: str, server: str) -> Outcome:
    """Run the task's test. Even an error in the grader is reported as an outcome."""
    run = RUNNERS[task.test.runtime]
    try:
        return run(task, python, server)
    except installation.CannotInstall as error:
        return Outcome(str(error), 0.0)
    except Exception as error:
        reason = f"The grader failed: {error!r}"
        return Outcome(reason, 0.0, output=format_exc(), grader_failed=True)


if __name__ == "__main__":
    main()
