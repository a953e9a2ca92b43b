"""Commands about hosts."""

from typing import Annotated

from faultline.tasks.command import Duration, File, Job, Limit, Number, Text, command


class HostCommands:
    """Hosts"""

    @command("provision.commands.provision")
    def provision(
        self,
        *,
        limit: Limit = None,
        check: Annotated[bool, "print what would change, change nothing"] = False,
        diff: Annotated[bool, "show how files differ"] = False,
    ) -> None:
        """Create or update the hosts; a second run changes nothing.

        Example: fab provision --check --diff --limit h1,h2
        """

    @command("provision.commands.destroy")
    def destroy(
        self,
        *,
        limit: Limit = None,
        yes: Annotated[bool, "do not ask"] = False,
        orphans: Annotated[bool, "remove only orphans: hosts no longer in the inventory"] = False,
    ) -> None:
        """Remove what provision made, and nothing else.

        Debian packages stay.

        Example: fab destroy --yes
        """

    @command("provision.commands.doctor")
    def doctor(self) -> None:
        """Check this machine, and list what earlier runs left on it.

        Example: fab doctor --json
        """

    @command("faultline.control.commands.status.status", all="everything")
    def status(
        self,
        *,
        job: Job = None,
        watch: Annotated[bool, "refresh the status until Ctrl-C"] = False,
        every: Annotated[
            Duration, "refresh interval of --watch: 2 or 2s, 500ms, 1m (default: 2 s)"
        ] = None,
        all: Annotated[bool, "show everything; on a terminal the default is one screen"] = False,
    ) -> None:
        """Show the latest job, replicas, workers, faults and processes.

        Exit code 1: a host or a replica does not answer.

        Example: fab status --watch
        """

    @command("faultline.control.commands.own_programs.wait_ready")
    def wait_ready(
        self,
        *,
        timeout: Annotated[Duration, "longest wait: 90 or 90s, 20m (default: 60 s)"] = None,
    ) -> None:
        """Wait until all processes run, and your own programs are ready.

        Exit code 1: some are not.

        Example: fab wait-ready --timeout 20
        """

    @command("faultline.control.commands.own_programs.restart")
    def restart(
        self,
        *,
        process: Annotated[Text, "only this program (default: all of your own)"] = None,
        host: Annotated[Text, "only on this host (default: all)"] = None,
        empty: Annotated[bool, "delete the programs' logs, and what is in their folders"] = False,
    ) -> None:
        """Start your own programs anew, and wait until they are ready.

        Exit code 1: some are not ready after 60 s.

        Example: fab restart --empty
        """

    @command("faultline.control.commands.logs.logs", host="host_name", lines="count")
    def logs(
        self,
        *,
        host: Annotated[Text, "host name"] = None,
        process: Annotated[Text, "process name as in `fab status`, or supervisord"] = None,
        job: Annotated[
            Text, "instead of --process: a map-reduce job whose app output to show"
        ] = None,
        follow: Annotated[bool, "keep printing new lines until Ctrl-C"] = False,
        lines: Annotated[Number, "number of last lines to show (default: 100)"] = 100,
    ) -> None:
        """Show a program's log on a host.

        Example: fab logs --host h1 --process worker-0 --follow
        """

    @command("faultline.control.commands.connect.connect")
    def connect(self, *, host: Annotated[Text, "host name (default: the first)"] = None) -> None:
        """Show how to read a host's Redis with redis-cli or Python.

        The Redis user `reader` may read, and do nothing else.

        Example: fab connect --host h1
        """

    @command("faultline.control.commands.checkpoint.checkpoint")
    def checkpoint(
        self, *, host: Annotated[Text, "only this host's Redis (default: all)"] = None
    ) -> None:
        """Save every Redis to disk now.

        Prints duration and size of each checkpoint. Exit code 1: one failed.

        Example: fab checkpoint --host h2
        """

    @command("provision.shell.run", command="command_line")
    def exec(
        self,
        command: Annotated[Text, "program with its arguments, or a command line in quotes"] = None,
        *,
        host: Annotated[Text, "run it in this host's network"] = None,
    ) -> None:
        """Run a program where this machine's hosts are, as root of them.

        Without root, hosts in namespaces are in ones of your own, which other programs do not
        see. Exit code: that of the program.

        Example: fab exec --host h1 ip address
        """

    @command("provision.shell.shell")
    def shell(self, *, host: Annotated[Text, "open it in this host's network"] = None) -> None:
        """Open a shell where this machine's hosts are, as `fab exec` does.

        Example: fab shell
        """

    @command("faultline.dashboard.commands.dashboard")
    def dashboard(
        self,
        *,
        port: Annotated[Number, "port; 0 picks a free one (default: 8787)"] = 8787,
        token_file: Annotated[File, "file with the access token (default: random token)"] = None,
        open: Annotated[bool, "show the page in a browser"] = False,
    ) -> None:
        """Serve a web page that watches, breaks and heals the cluster.

        It also serves metrics for Prometheus.

        Example: fab dashboard --open
        """
