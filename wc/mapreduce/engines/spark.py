"""Run tasks on Spark executors.

The job starts and stops Spark's driver, a Java process, without showing its log to the user.
"""

from __future__ import annotations

import os
import re
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, contextmanager, suppress
from importlib import import_module
from threading import Thread
from typing import Any

from wc.errors import AppError, CannotRunJob
from wc.mapreduce.base_job import Job
from wc.mapreduce.engines.base import PoolEngine, UnusableWorker, WorkerWatch, quiet
from wc.mapreduce.engines.pool import Reply, Request
from wc.mapreduce.engines.remote_code import ROOT, Remote, archive

#: Spark starts executors for each application, so even a healthy cluster has none at first.
STARTUP_SECONDS = 10
VERSION = f"{sys.version_info.major}.{sys.version_info.minor}"
#: Spark has no exception types for a Python that is missing, mismatched or unable to start.
PYTHON_FAILURES = ("Cannot run program", "has different version", "pyspark.daemon")
CONNECT_SECONDS = STOP_SECONDS = 30
#: Separates the startup log from the app's output, which is shown to the user.
STARTED = "faultline: the driver has started"
SETTINGS = {
    "spark.app.name": "faultline",
    "spark.ui.showConsoleProgress": "false",
    # Spark runs `python -m`, which would otherwise import modules from the working directory.
    "spark.executorEnv.PYTHONSAFEPATH": "1",
}


class UnusablePython(CannotRunJob):
    """Spark cannot start the chosen Python on an executor."""


class Spark(PoolEngine):
    def __init__(self, context: Any, job: Job) -> None:
        self._context, self._is_local = context, _is_local(context.master)
        code = ROOT if self._is_local else archive(job)
        # Unlike files from addFile(), a broadcast is deleted from the workers after the job.
        self._shared = context.broadcast({"class": Remote("pool.py", "Pool"), "code": code})
        problem = f"The Spark master at {context.master} has provided no workers"
        self._watch = WorkerWatch(problem, STARTUP_SECONDS)

    def choose_python(self, job: Job) -> None:
        """Use the Python that the user configured, or else find one that can run the job."""
        context = self._context
        chosen = context.getConf().get("spark.pyspark.python") or os.environ.get("PYSPARK_PYTHON")
        if chosen or self._is_local:
            context.pythonExec = chosen or sys.executable
            return
        # The last candidate is for clusters that have the same virtual environment everywhere.
        candidates = ["python3", f"python{VERSION}", sys.executable]
        started, incomplete = [], []
        for python in candidates:
            context.pythonExec = python
            try:
                if not any(self.ask_workers(job, "problem").values()):
                    return
                started.append(python)
            except UnusablePython:
                continue
            except UnusableWorker:
                incomplete.append(python)
        # None of them works. The caller's checks will explain what the closest one is missing.
        context.pythonExec = (started or incomplete or candidates)[0]

    def broadcast(self, request: Request) -> list[Reply]:
        # Spark cannot address an executor, but one task per core reaches all of them. Repeat this
        # if more executors have registered in the meantime.
        with self._translate_errors():
            while True:
                executors, cores = self._executors(), self._context.defaultParallelism
                replies = list(self.distribute([request] * max(executors, cores)))
                if self._executors() <= executors:
                    return [reply for _, reply in replies]

    def distribute(self, requests: list[Request]) -> Iterator[tuple[int, Reply]]:
        with self._translate_errors():
            # An accumulator delivers each reply as soon as its task ends, unlike collect().
            adding = import_module("pyspark.accumulators").AddingAccumulatorParam([])
            arrived = self._context.accumulator([], adding)
            tasks = self._context.parallelize(list(enumerate(requests)), len(requests))
            thread = ThreadPoolExecutor(1)
            running = thread.submit(tasks.foreach, _task(self._shared, arrived))
            thread.shutdown(wait=False)
            pending = set(range(len(requests)))
            while pending:
                is_done = wait([running], timeout=0.2).done
                for index, reply in list(arrived.value):
                    if index in pending:
                        pending.remove(index)
                        yield index, reply
                if is_done and pending:  # Spark updates accumulators before it ends a job.
                    raise running.exception() or RuntimeError("Some replies did not arrive.")
                self._watch.update(self._executors())

    def _executors(self) -> int:
        if self._is_local:
            return 1
        processes = self._context._jsc.sc().statusTracker().getExecutorInfos()
        return max(0, len(processes) - 1)  # One of them is the driver.

    @contextmanager
    def _translate_errors(self) -> Iterator[None]:
        try:
            yield
        except (AppError, CannotRunJob):
            raise
        except Exception as error:
            text, reason = str(error), _reason(error)
            if any(failure in text for failure in PYTHON_FAILURES):
                raise UnusablePython(
                    f"Spark's workers cannot use `{self._context.pythonExec}`: {reason} "
                    f"Set PYSPARK_PYTHON to the path of Python {VERSION} on the workers."
                ) from None
            kind = AppError if "stage failure" in text else CannotRunJob
            raise kind(
                f"The Spark job on {self._context.master} failed: {reason} "
                "Check the cluster's logs, and run the job again."
            ) from None


def _task(shared: Any, arrived: Any) -> Callable[[tuple[int, Request]], None]:
    """Return the function that executors run. It is pickled by value, and must not use `wc`."""

    def task(numbered: tuple[int, Request]) -> None:
        state = shared.value  # Each of Spark's Python processes keeps this between tasks.
        if "pool" not in state:
            scratch = os.environ["SPARK_LOCAL_DIRS"].split(",")[0]  # Spark removes it afterwards.
            name = f"{socket.gethostname()} (process {os.getppid()})"  # unique to the executor
            state["pool"] = state["class"](state["code"], f"{scratch}/faultline", name)
        reply = numbered[0], state["pool"].call(numbered[1])
        arrived.add([reply])

    return task


@contextmanager
def start(address: str, job: Job) -> Iterator[Spark]:
    """Connect to the Spark master at ``address``, or use all local cores if it is empty."""
    with quiet(), connect(address or "local[*]") as context:
        engine = Spark(context, job)
        engine.choose_python(job)
        yield engine


def _is_local(master: str) -> bool:
    return master.partition("[")[0] == "local"


def _reason(error: object) -> str:
    """Return the most specific message in a Java or Python stack trace, as a sentence."""
    text = str(error).strip() or repr(error)
    messages = re.findall(r".*(?:Exception|Error): (.*\S)", text) or text.splitlines()
    return f"{messages[-1].rstrip('.:')}."


class Output(Thread):
    """Reads the driver's output, which includes whatever an app prints in local mode."""

    def __init__(self, descriptor: int) -> None:
        super().__init__(daemon=True)
        self._descriptor = descriptor
        self.hidden = ""

    def run(self) -> None:
        with open(self._descriptor, errors="replace") as pipe:
            for line in pipe:
                if STARTED in line:
                    break
                self.hidden += line
            for line in pipe:
                print(line, end="", file=sys.stderr, flush=True)


@contextmanager
def connect(master: str) -> Iterator[Any]:
    """Yield a SparkContext. Raises CannotRunJob if Java is missing or the master is unreachable."""
    pyspark = import_module("pyspark")
    _require_reachable(master)
    conf = pyspark.SparkConf().setAll(list(SETTINGS.items())).setMaster(master)
    if _is_local(master):  # The UI would listen on every interface, without authentication.
        conf.set("spark.ui.enabled", "false")
    with ExitStack() as stack:
        gateway, output = _launch(conf)
        stack.callback(output.join, 5)
        stack.callback(_stop, pyspark.SparkContext, gateway)
        on_interrupt = signal.getsignal(signal.SIGINT)
        try:
            context = pyspark.SparkContext(conf=conf, gateway=gateway)
            context.setLogLevel("OFF")
        except Exception as error:
            raise CannotRunJob(
                f"Cannot start a Spark application on {master}: {_reason(error)} "
                "Check --address, and that the cluster has the same version of Spark as "
                f"this machine ({pyspark.__version__})."
            ) from None
        if signal.getsignal(signal.SIGINT) is not on_interrupt:
            signal.signal(signal.SIGINT, on_interrupt)  # PySpark's handler is not reentrant.
        if _is_local(master):
            gateway.jvm.System.err.println(STARTED)
        yield context


def _require_reachable(master: str) -> None:
    """Check a standalone master's address, because Spark would keep trying it for a minute."""
    if not master.startswith("spark://"):
        return
    for address in master.removeprefix("spark://").split(","):
        host, _, port = address.rpartition(":")
        with suppress(OSError, ValueError, OverflowError):
            socket.create_connection((host.strip("[]"), int(port)), CONNECT_SECONDS).close()
            return
    raise CannotRunJob(
        f"Cannot connect to the Spark master at {master}. "
        "Check that it is running, and that --address has the form spark://HOST:PORT."
    )


def _launch(conf: Any) -> tuple[Any, Output]:
    reader, writer = os.pipe()
    output = Output(reader)
    output.start()
    try:
        with open(writer, "wb") as pipe:
            launch = import_module("pyspark.java_gateway").launch_gateway
            return launch(conf, {"stdout": pipe, "stderr": pipe}), output
    except Exception as error:
        output.join(STOP_SECONDS)
        home = os.environ.get("JAVA_HOME")
        if not shutil.which(java := f"{home}/bin/java" if home else "java"):
            raise CannotRunJob(
                f"--engine spark requires Java, but `{java}` was not found. "
                "Install Java, or set JAVA_HOME to the directory where it is installed."
            ) from None
        raise CannotRunJob(
            f"Cannot start Spark for {conf.get('spark.master')}: {_reason(output.hidden or error)} "
            "Check --address and your installations of Spark and Java."
        ) from None


def _stop(context_class: Any, gateway: Any) -> None:
    with suppress(Exception):  # The context may have failed to start, or Java may have died.
        context_class._active_spark_context.stop()
    gateway.close()
    context_class._gateway = context_class._jvm = None  # Let a later job start another driver.
    if gateway.proc:
        gateway.proc.stdin.close()  # This tells the driver to exit.
        try:
            gateway.proc.wait(STOP_SECONDS)
        except subprocess.TimeoutExpired:
            gateway.proc.kill()
