"""Start and stop Spark's driver, a Java process, without showing its log to the user."""

from __future__ import annotations

import os
import re
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from importlib import import_module
from threading import Thread
from typing import Any

from wc.mapreduce.job_errors import CannotRunJob

CONNECT_SECONDS = STOP_SECONDS = 30
#: Separates the startup log from the app's output, which is shown to the user.
STARTED = "faultline: the driver has started"
SETTINGS = {
    "spark.app.name": "faultline",
    "spark.ui.showConsoleProgress": "false",
    # Spark runs `python -m`, which would otherwise import modules from the working directory.
    "spark.executorEnv.PYTHONSAFEPATH": "1",
}


def is_local(master: str) -> bool:
    return master.partition("[")[0] == "local"


def reason(error: object) -> str:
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
                f"Cannot start a Spark application on {master}: {reason(error)} "
                "Check --address, and that the cluster has the same version of Spark as "
                f"this machine ({pyspark.__version__})."
            ) from None
        if signal.getsignal(signal.SIGINT) is not on_interrupt:
            signal.signal(signal.SIGINT, on_interrupt)  # PySpark's handler is not reentrant.
        if is_local(master):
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
            f"Cannot start Spark for {conf.get('spark.master')}: {reason(output.hidden or error)} "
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
