"""The base class for workers. Each runs in its own process and can simulate a crash or delay."""

import multiprocessing
import os
import signal
from abc import ABC, abstractmethod


class Worker(ABC):
    GROUP = "worker"

    def __init__(self, *, crash=False, slow=False):
        self.crash = crash
        self.slow = slow
        self.name = ""
        self.pid = 0

    def create_and_run(self, **arguments):
        # Fork the process, so that the arguments need not be picklable.
        process = multiprocessing.get_context("fork").Process(target=self._main, kwargs=arguments)
        process.start()
        self.pid = process.pid

    def _main(self, **arguments):
        self.pid = os.getpid()
        self.name = f"worker-{self.pid}"
        self.run(**arguments)

    @abstractmethod
    def run(self, **arguments): ...

    def kill(self):
        os.kill(self.pid, signal.SIGKILL)
