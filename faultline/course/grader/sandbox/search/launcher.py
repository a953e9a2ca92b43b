"""Start the servers and the search inside the sandbox, and collect the result."""

from __future__ import annotations

import json
import shutil
import subprocess
import tempfile
import time
from dataclasses import replace
from pathlib import Path

import msgspec

from faultline.course.grader.sandbox import installation
from faultline.course.grader.sandbox.captured_output import Output
from faultline.course.grader.sandbox.lab5.network import ADDRESSES
from faultline.course.grader.sandbox.limits import Limits
from faultline.course.grader.sandbox.redis_service import FOLDER, RedisService
from faultline.course.grader.sandbox.sandbox_messages import FILES, Outcome, Search, Task
from faultline.course.grader.sandbox.search.clock import Clock, build_redis_clock
from faultline.course.grader.sandbox.user_processes import give_access, kill_all, processes

#: DEBUG loads checkpoints. Rehashing in the background would reorder keys at random times.
OPTIONS = ("--enable-debug-command", "yes", "--activerehashing", "no", "--hz", "1")
INPUT, LIBRARY = "/in", Path("/run/redis_clock.so")
TWEET = "tweet_id,author_id,inbound,created_at,text\n1,1,True,,{}\n"
PACKAGES = {"PYTHONPATH": "/greenlet"}
#: How long the search may take to notice that its time is up, and the most that it may report.
GRACE_SECONDS, MAX_RESULT = 60, 5 << 20


def run(task: Task, python: str, server: str) -> Outcome:
    began, formats = time.monotonic(), {path.suffix for path in installation.input_files(task)}
    suffix = ".csv" if ".csv" in formats else ".txt"
    if not shutil.which("cc"):
        return _unknown("The search needs a C compiler to simulate time. Install gcc.")
    check = "import greenlet, sys; sys.exit(sys.version_info < (3, 11))"
    if subprocess.call([python, "-c", check], env=PACKAGES, stderr=subprocess.DEVNULL):
        return _unknown("The search needs Python 3.11 or later, with the greenlet package.")
    task = replace(task, data=f"{INPUT}/*{suffix}")
    paths = {key: f"{INPUT}/{FILES[key][0]}{suffix}" for key in (FILES if task.lab == 5 else "ab")}
    for key, path in paths.items():
        Path(path).parent.mkdir(exist_ok=True)
        Path(path).write_text((TWEET if suffix == ".csv" else "{}").format(FILES[key][1]))
    count = installation.install(task)
    build_redis_clock(LIBRARY)
    hosts = [*ADDRESSES][: None if task.lab == 5 else 1]
    lanes = [[(h, ADDRESSES[h], f"127.0.{lane}.{h[1:]}") for h in hosts] for lane in (1, 2)]
    for number, lane in enumerate(lanes):
        Clock(clock := FOLDER / f"clock{number}")
        give_access(FOLDER, task.user)
        variables = {"LD_PRELOAD": LIBRARY, "STEPPED_CLOCK": clock, "STEPPED_SEED": "/dev/zero"}
        for *_, address in lane:
            options = ["--bind", address, "--unixsocket", FOLDER / address / "socket", *OPTIONS]
            options += ["--loglevel", "warning"]  # or the log would fill the disk
            redis = RedisService(server, task.user, address, options, variables)
            redis.start()
            library_error = installation.load_library(redis.client)
    settings = dict(task=vars(task), lanes=lanes, folder=str(FOLDER), paths=paths, count=count)  # noqa: C408
    words = ["env", "PYTHONHASHSEED=0", f"PYTHONPATH={installation.CLIENTS}:/grader:/greenlet"]
    _, client_settings = installation.client_arguments(replace(task, keep_client=False))
    words += [python, "-P", "-m", "faultline.course.grader.sandbox.search"]
    words += [client_settings, json.dumps(settings)]
    limits, reason = Limits(task), ""
    with tempfile.TemporaryFile() as file:
        search = limits.start(*words, stdin=file.fileno(), stdout=subprocess.PIPE)
        output = Output(search)
        while search.poll() is None and not reason:
            reason = limits.poll(processes(task.user))
            if time.monotonic() > began + task.seconds + GRACE_SECONDS:
                reason = "The submission waited for something that the search cannot simulate."
            time.sleep(0.25)
        kill_all(task.user)
        output.wait()
        file.seek(0)
        try:
            found = msgspec.convert(json.loads(file.read(MAX_RESULT)), Search)
        except (ValueError, msgspec.ValidationError):
            last = "".join(output.text.strip().splitlines()[-1:])
            return _unknown(f"The search could not finish. {reason or last}", output.text)
    if found["result"] == "wrong" and library_error:
        found["cause"] += f" Redis rejected {library_error}"
    if found["result"] == "wrong" and task.keep_client:
        found["result"] = "unknown"
        found["cause"] += " However, the search cannot run client.py, which may prevent this."
    seconds, text = round(time.monotonic() - began, 1), found.pop("output", "")
    return Outcome("", seconds, limits.memory, output=text, search=found)


def _unknown(reason: str, output: str = "") -> Outcome:
    return Outcome(reason, 0.0, output=output, grader_failed=True)
