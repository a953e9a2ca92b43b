"""Run the controller's operations against a stepped cluster, one request at a time."""

from __future__ import annotations

import json
from contextlib import closing

from greenlet import getcurrent, greenlet

from faultline.cluster.wc_client.job_hosts import HostError, JobHosts
from faultline_common.protocol import messages
from faultline_common.reporting.exit_codes import CommandError
from tests.support.netns import unique_name, write_inventory
from wc.requests.local_host import EXPECTED_ERRORS, LocalHost, describe
from wc.requests.word_count_request import WordCountRequest


class SteppedHosts(JobHosts):
    """An adapter that sends the controller's commands to a stepped cluster, one host at a time."""

    def __init__(self, inventory, stepped):
        super().__init__(inventory)
        self.stepped = stepped

    def call(self, host, request, **options):
        if not isinstance(request, WordCountRequest):
            return super().call(host, request, **options)

        reply = self._run(host, request)
        if isinstance(reply, HostError):
            raise reply
        return reply

    def _run(self, host, request):
        """Return the reply or the error. Both the request and the reply are encoded on the way."""
        received = messages.decode(json.loads(json.dumps(messages.encode(request))))
        replies = []

        def answer(settings):
            try:
                with closing(LocalHost(settings)) as local_host:
                    reply = messages.dumps(received.run(local_host))
                replies.append(messages.loads(reply, messages.reply_type(type(request))))
            except EXPECTED_ERRORS as error:
                replies.append(HostError(host.name, describe(error)))

        self.stepped.call(host.name, answer).run()
        self.stepped.wait_until(lambda: replies, f"{type(request).__name__} finishes")
        return replies[0]

    def each(self, work, hosts=None):
        results = {}
        for host in self.inventory.hosts if hosts is None else hosts:
            try:
                results[host.name] = work(host)
            except HostError as error:
                results[host.name] = error
        return results


def stepped_inventory(folder):
    """Write the inventory of a cluster with a new name, whose locks no other cluster shares."""
    document = {"cluster": {"name": unique_name(), "connection": "loopback", "hosts": 3}}
    return write_inventory(folder / "inventory.toml", document).inventory


class Command(SteppedHosts):
    """A controller that calls ``operation(self)``, and stops before each request to a host.

    To interrupt the command, stop stepping it.
    """

    def __init__(self, inventory, stepped, operation):
        super().__init__(inventory, stepped)
        #: What the operation returned, or the CommandError that it raised.
        self.result = None
        self._greenlet = greenlet(self._main)
        #: The host and the request that the next step sends, or None if the command has ended.
        self.next = self._greenlet.switch(operation)

    def _main(self, operation):
        try:
            self.result = operation(self)
        except CommandError as error:
            self.result = error

    def _run(self, host, request):
        return getcurrent().parent.switch((host, request))

    def call(self, host, request, **options):
        if request.command == "clock":  # our clock is real, and the hosts' clocks are simulated
            raise HostError(host.name, "The clock is already set.")
        return super().call(host, request, **options)

    def step(self):
        self.next = self._greenlet.switch(super()._run(*self.next))

    def run_to(self, host, command):
        """Step until the next request is ``command`` for ``host``."""
        while (self.next[0].name, self.next[1].command) != (host, command):
            self.step()

    def finish(self):
        while self.next:
            self.step()
        return self.result
