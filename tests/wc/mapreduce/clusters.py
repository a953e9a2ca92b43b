"""Dask and Spark clusters on loopback, whose workers have their own Python and directories."""

from __future__ import annotations

import os
import re
import subprocess
import sys
import sysconfig
import venv
from contextlib import suppress
from importlib.machinery import PathFinder
from pathlib import Path

import psutil

from tests.netns import CHECKOUT, poll
from tests.wc.mapreduce.spark import JAVA, SPARK

SECONDS = 240
DASK_OPTIONS = ("--host", "127.0.0.1", "--no-dashboard", "--dashboard-address", "127.0.0.1:0")
SPARK_OPTIONS = ("--host", "127.0.0.1", "--port", "0", "--webui-port", "0")
SETTINGS = {
    "JDK_JAVA_OPTIONS": f"{JAVA} -Dspark.ui.enabled=false -Dspark.master.rest.enabled=false",
    "SPARK_LOCAL_IP": "127.0.0.1",
    "SPARK_LOCAL_HOSTNAME": "127.0.0.1",
}


class Cluster:
    """A scheduler or master, its workers, and the jobs that use it. Each process has a name."""

    def __init__(self, engine: str, directory: Path) -> None:
        self.engine, self.directory, self.address = engine, directory, ""
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.venv = directory / "venv"
        venv.create(self.venv, symlinks=True)
        (self.packages,) = self.venv.glob("lib/*/site-packages")
        for path in Path(sysconfig.get_path("purelib")).iterdir():
            if not re.search(r"faultline|^wc$|\.pth$", path.name):
                (self.packages / path.name).symlink_to(path)
        (self.packages / "wc.py").write_text("raise SystemExit('This is an old faultline.')")

    def start(self) -> None:
        if self.engine == "dask":
            self._serve("scheduler", "dask_scheduler", "--port", "0")
        else:
            self._serve("scheduler", "master.Master")
        pattern = re.compile(r"(?:tcp|spark)://127\.0\.0\.1:[1-9]\d*(?=\D)")
        poll(lambda: pattern.search(self.log("scheduler")), SECONDS)
        self.address = pattern.findall(self.log("scheduler"))[0]

    def add_worker(self, name: str) -> None:
        if self.engine == "dask":
            self._serve(name, "dask_worker", "--nthreads", "2", self.address)
        else:
            resources = ("--cores", "1", "--memory", "1g", "--work-dir", str(self.directory / name))
            self._serve(name, "worker.Worker", *resources, self.address)

    def submit(self, name: str, app: Path, source: Path, *options: str, **variables: str) -> None:
        """Start a job in the app's directory. Its output goes to a subdirectory called ``name``."""
        command = [sys.executable, "-P", "-m", "wc.mapreduce", "--engine", self.engine]
        command += ["--address", self.address, "--app", app.name, "--input", str(source)]
        path = os.pathsep.join(filter(None, (str(CHECKOUT), SPARK)))
        command += ["--output", name, *options]
        self._spawn(name, command, app.parent, PYTHONPATH=path, **variables)

    def finish(self, name: str, code: int = 0) -> str:
        """Check a job's exit code, and return its last line. An error must be the only line."""
        assert self.processes[name].wait(SECONDS) == code, self.log(name)
        lines = [line for line in self.log(name).splitlines() if "Waiting up to" not in line]
        assert not code or len(lines) == 1, self.log(name)
        return lines[-1]

    def log(self, name: str) -> str:
        return (self.directory / f"{name}.log").read_text()

    def kill(self, name: str) -> None:
        """Kill a process tree, apart from task processes, which must exit without our help."""
        if self.processes[name].poll() is None:
            parent = psutil.Process(self.processes[name].pid)
            for process in [parent, *parent.children(recursive=True)]:
                with suppress(psutil.NoSuchProcess):
                    if "engines.child" not in " ".join(process.cmdline()):
                        process.kill()
            self.processes[name].wait()

    def close(self) -> None:
        for name in self.processes:
            self.kill(name)

    def _serve(self, name: str, program: str, *arguments: str) -> None:
        variables = {"PATH": f"{self.venv}/bin:{os.environ['PATH']}", "WORKER": name}
        if self.engine == "dask":
            command = [f"{self.venv}/bin/python", "-m", f"distributed.cli.{program}", *DASK_OPTIONS]
        else:
            home = Path(PathFinder.find_spec("pyspark", [SPARK, *sys.path]).origin).parent
            variables["SPARK_HOME"] = str(home)
            command = [f"{home}/bin/spark-class", f"org.apache.spark.deploy.{program}"]
            command += SPARK_OPTIONS
        self._spawn(name, [*command, *arguments], self.directory / name, **variables)

    def _spawn(self, name: str, command: list[str], cwd: Path, **variables: str) -> None:
        scratch = self.directory / name
        scratch.mkdir()
        inherited = ("PATH", "HOME", "JAVA_HOME", "PYTHONPYCACHEPREFIX")
        environment = {key: os.environ[key] for key in inherited if key in os.environ}
        environment |= SETTINGS | {"TMPDIR": str(scratch), "SPARK_LOCAL_DIRS": str(scratch)}
        with (self.directory / f"{name}.log").open("w") as log:
            self.processes[name] = subprocess.Popen(
                command, cwd=cwd, env=environment | variables, stdout=log, stderr=log
            )
