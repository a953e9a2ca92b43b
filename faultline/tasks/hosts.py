"""Commands about hosts."""

from typing import TYPE_CHECKING, Annotated

from faultline.jobs import option_values as allowed
from faultline.tasks.command import Commands, command, own_process
from faultline.tasks.options import Duration, Hosts, Job, Limit, Number, Text
from provision.inventory import units
from provision.named_inventory import named_host, named_hosts
from provision.own_namespaces import NoNamespaces
from provision.reporting.exit_codes import UsageError
from provision.reporting.result import Result

if TYPE_CHECKING:
    from faultline.observe.logs import Log
    from faultline.observe.status.gathering import Status
    from faultline.replicas.checkpoint import Checkpoints
    from faultline.replicas.connect import Place
    from provision.commands import Findings
    from provision.report import Recap
    from provision.restart import Readiness
    from provision.shell import Ran


class HostCommands(Commands):
    """Hosts"""

    @own_process
    @command
    def provision(
        self,
        *,
        limit: Limit = None,
        check: Annotated[bool, "print what would change, change nothing"] = False,
        diff: Annotated[bool, "show how files differ"] = False,
    ) -> "Result[Recap]":
        """Create or update the hosts; a second run changes nothing.

        Example: fab provision --check --diff --limit h1,h2
        """
        from provision import commands

        inventory = self._open()
        hosts = named_hosts(inventory, "--limit", limit)
        return commands.provision(inventory, hosts, self._listener, check=check, diff=diff)

    @own_process
    @command
    def destroy(
        self,
        *,
        limit: Limit = None,
        yes: Annotated[bool, "do not ask"] = False,
        orphans: Annotated[bool, "remove only orphans: hosts no longer in the inventory"] = False,
    ) -> "Result[Recap]":
        """Remove what provision made, and nothing else.

        Debian packages stay.

        Example: fab destroy --yes
        """
        from provision import commands

        inventory = self._open()
        hosts = named_hosts(inventory, "--limit", limit)
        if orphans and limit is not None:
            raise UsageError("--orphans and --limit cannot be used together.")
        return commands.destroy(inventory, [] if orphans else hosts, self._listener, yes=yes)

    @own_process
    @command
    def doctor(self) -> "Result[Findings]":
        """Check this machine, and list what earlier runs left on it.

        Example: fab doctor --json
        """
        from provision import commands

        try:
            inventory = self._open()
        except NoNamespaces:  # one finding among others
            inventory = self._open(reaches_hosts=False)
        return commands.doctor(inventory)

    @command
    def status(
        self,
        *,
        job: Job = None,
        watch: Annotated[bool, "refresh the status until Ctrl-C"] = False,
        every: Annotated[
            Duration, "refresh interval of --watch: 2 or 2s, 500ms, 1m (default: 2 s)"
        ] = None,
        all: Annotated[bool, "show everything; on a terminal the default is one screen"] = False,
    ) -> "Result[Status]":
        """Show the latest job, replicas, workers, faults and processes.

        Exit code 1: a host or a replica does not answer.

        Example: fab status --watch
        """
        from faultline.observe.show_status import status

        inventory, pause = self._open(), allowed.EVERY.optional("--every", every, 2.0)
        return status(
            inventory, job or "", self._listener, every=pause if watch else None, everything=all
        )

    @command
    def wait_ready(
        self,
        *,
        timeout: Annotated[Duration, "longest wait: 90 or 90s, 20m (default: 60 s)"] = None,
    ) -> "Result[Readiness]":
        """Wait until all processes run, and your own programs are ready.

        Exit code 1: some are not.

        Example: fab wait-ready --timeout 20
        """
        from provision.host.programs.readiness import READY_SECONDS
        from provision.restart import wait_ready

        seconds = units.duration(0).optional("--timeout", timeout, READY_SECONDS)
        return wait_ready(self._open(), seconds, self._listener)

    @command
    def restart(
        self,
        *,
        process: Annotated[Text, "only this program (default: all of your own)"] = None,
        host: Annotated[Hosts, "only on these hosts (default: all)"] = None,
        empty: Annotated[bool, "delete the programs' logs, and what is in their folders"] = False,
    ) -> "Result[Readiness]":
        """Start your own programs anew, and wait until they are ready.

        Exit code 1: some are not ready after 60 s.

        Example: fab restart --empty
        """
        from provision.restart import restart

        inventory = self._open()
        hosts = named_hosts(inventory, "--host", host)
        return restart(inventory, hosts, process, self._listener, empty=empty)

    @command
    def logs(
        self,
        *,
        host: Annotated[Hosts, "host name; with --job also several"] = None,
        process: Annotated[Text, "process name as in `fab status`, or supervisord"] = None,
        job: Annotated[
            Text, "instead of --process: a map-reduce job whose app output to show"
        ] = None,
        follow: Annotated[bool, "keep printing new lines until Ctrl-C"] = False,
        lines: Annotated[Number, "number of last lines to show (default: 100)"] = 100,
    ) -> "Result[Log]":
        """Show a program's log on a host.

        Example: fab logs --host h1 --process worker-0 --follow
        """
        from faultline.observe import logs

        if follow and not self._listener.is_person:
            raise UsageError(
                "--follow never returns, so it cannot be used with --json or from Python."
            )
        inventory, count = self._open(), units.count(0, 999_999).option("--lines", lines)
        if job is not None:
            if process or follow:
                raise UsageError("--job cannot be used with --process or --follow.")
            hosts = named_hosts(inventory, "--host", host)
            return logs.of_tasks(inventory, hosts, job, count, self._listener)
        if process is None and len(inventory.programs) == 1:
            process = inventory.programs[0].name
        if process is None or (host is None and len(inventory.hosts) > 1):
            raise UsageError(
                "Specify --host and --process, as in `fab logs --host h1 --process worker-0`."
            )
        one = named_host(inventory, "--host", host)
        if follow:
            return logs.follow(inventory, one, process, count, self._listener)
        return logs.of_program(inventory, one, process, count)

    @command
    def connect(
        self, *, host: Annotated[Text, "host name (default: the first)"] = None
    ) -> "Result[Place]":
        """Show how to read a host's Redis with redis-cli or Python.

        The Redis user `reader` may read, and do nothing else.

        Example: fab connect --host h1
        """
        from faultline.replicas.connect import connect

        inventory = self._open_counting()
        return connect(
            inventory, named_host(inventory, "--host", host, inventory.redis_hosts), self._listener
        )

    @command
    def checkpoint(
        self, *, host: Annotated[Hosts, "only the Redis of these hosts (default: all)"] = None
    ) -> "Result[Checkpoints]":
        """Save every Redis to disk now.

        Prints duration and size of each checkpoint. Exit code 1: one failed.

        Example: fab checkpoint --host h2
        """
        from faultline.replicas.checkpoint import checkpoint

        inventory = self._open_counting()
        return checkpoint(inventory, named_hosts(inventory, "--host", host, inventory.redis_hosts))

    @own_process
    @command
    def exec(
        self,
        command: Annotated[Text, "program with its arguments, or a command line in quotes"] = None,
        *,
        host: Annotated[Text, "run it in this host's network"] = None,
    ) -> "Result[Ran]":
        """Run a program where this machine's hosts are, as root of them.

        Without root, hosts in namespaces are in ones of your own, which other programs do not
        see. Exit code: that of the program.

        Example: fab exec --host h1 ip address
        """
        from provision import shell

        inventory = self._open()
        if command is None:
            raise UsageError("Specify a program to run, as in `fab exec --host h1 ip address`.")
        one = named_host(inventory, "--host", host) if host else None
        return shell.run(inventory, one, command, self._listener)

    @command
    def shell(
        self, *, host: Annotated[Text, "open it in this host's network"] = None
    ) -> "Result[Ran]":
        """Open a shell where this machine's hosts are, as `fab exec` does.

        Example: fab shell
        """
        from provision import shell

        inventory = self._open()
        shell.shell(
            inventory, named_host(inventory, "--host", host) if host else None, self._listener
        )
