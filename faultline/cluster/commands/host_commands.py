"""Commands for managing and inspecting hosts."""

from typing import TYPE_CHECKING, Annotated

from faultline.cluster.commands.built_in_word_count import word_count_of
from faultline.cluster.commands.command import Commands
from faultline.cluster.commands.decorators import asks_every_host, command, no_cluster, own_process
from faultline.cluster.commands.option_types import (
    DryRun,
    Duration,
    File,
    Hosts,
    Job,
    Limit,
    Names,
    Number,
    Text,
    path_of,
)
from faultline.cluster.faults.fault_call import FaultCall
from faultline.cluster.jobs.options import option_values
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.result import Result
from provision.clusters.named_inventory import named_host, named_hosts
from provision.inventory import units
from provision.own_namespaces import NoNamespaces

if TYPE_CHECKING:
    from faultline.cluster.observe.cluster_status import Status
    from faultline.cluster.observe.logs import Log
    from faultline.cluster.replicas.checkpoint import Checkpoints
    from faultline.cluster.replicas.connect import ConnectionDetails
    from provision.doctor import DoctorReport
    from provision.restart import Readiness
    from provision.shell import ExecResult
    from provision.software.raft_install import RaftFiles
    from provision.step_reporter import Recap


class HostCommands(Commands):
    """Hosts"""

    @own_process
    @command
    def provision(
        self,
        *,
        limit: Limit = None,
        check: Annotated[bool, "Show what would change without changing anything."] = False,
        diff: Annotated[bool, "Show a diff for each changed file."] = False,
        verbose: Annotated[bool, "List every change instead of a summary for each host."] = False,
        serial: Annotated[
            Number,
            "Update this many running hosts at a time (default: 1 to restart a Redis that has data"
            " or a program that has templates or steps, otherwise all).",
        ] = None,
        take_over: Annotated[
            bool, "Go ahead even if the cluster runs the programs of another project."
        ] = False,
        force: Annotated[
            bool,
            "Change the replication mode even if results or your own Redis keys may be lost, and"
            " update copied files even if a program has changed them.",
        ] = False,
    ) -> "Result[Recap]":
        """Create or update the hosts. Safe to run repeatedly.

        Waits until the workers are ready and every host has the results of the finished jobs.

        Example: fab provision --check --diff --limit h1,h2
        """
        from provision.host.plan import Options

        options = Options(
            check=check,
            diff=diff,
            serial=units.count(1, 999).optional("--serial", serial, default=0),
            verbose=verbose,
            take_over=take_over,
            force=force,
        )
        return word_count_of(self).provision(options, limit=limit)

    @own_process
    @command
    def destroy(
        self,
        *,
        limit: Limit = None,
        yes: Annotated[bool, "Do not ask for confirmation."] = False,
        orphans: Annotated[bool, "Remove only hosts that are no longer in the inventory."] = False,
        forget: Annotated[bool, "With --orphans, forget the hosts that are unreachable."] = False,
        force: Annotated[bool, "Go ahead even if this deletes the last copy of a result."] = False,
    ) -> "Result[Recap]":
        """Remove the hosts and files created by `provision`.

        Installed Debian packages are not removed. With --limit or --orphans, the command refuses to
        remove the last copy of a finished job.

        Example: fab destroy --yes
        """
        from provision import destroy

        inventory = self._open()
        hosts = named_hosts(inventory, "--limit", limit)
        if orphans and limit is not None:
            raise UsageError("--orphans and --limit cannot be used together.")
        if forget and not orphans:
            raise UsageError("--forget requires --orphans.")

        hosts_to_remove = [] if orphans else hosts
        return destroy.run(
            inventory,
            hosts_to_remove,
            self._listener,
            yes=yes,
            force=force,
            forget=forget,
            is_limited=bool(limit),
        )

    @own_process
    @command
    def doctor(self) -> "Result[DoctorReport]":
        """Check this machine's setup and look for leftover resources.

        Example: fab doctor --json
        """
        from provision import doctor

        try:
            inventory = self._open()
        except NoNamespaces:  # doctor reports this along with its other findings
            inventory = self._open(reaches_hosts=False)
        return doctor.run(inventory)

    @no_cluster
    @own_process
    @command
    def install_raft(
        self,
        *,
        module: Annotated[File, "The RedisRaft module, redisraft.so (required)."] = None,
        server: Annotated[File, "Use this Redis 7.2 server instead of building one."] = None,
        redis_source: Annotated[
            File, "Build Redis from this directory, without a download."
        ] = None,
    ) -> "Result[RaftFiles]":
        """Set up RedisRaft for Raft clusters and lab 4.

        Builds a Redis server that can load your RedisRaft module, tests them together and caches
        both. `provision` then copies them to the hosts. RedisRaft is not part of faultline, and is
        licensed under RSALv2 or SSPLv1.

        Example: fab install-raft --module redisraft/redisraft.so
        """
        from provision.software import raft_install

        module_path = path_of(module)
        if not module_path:
            raise UsageError(
                "--module is required. Pass the path of redisraft.so (see"
                " docs/explanation/replication.md)."
            )

        return raft_install.run(module_path, path_of(server), path_of(redis_source), self._listener)

    @asks_every_host
    @command
    def status(
        self,
        *,
        job: Job = None,
        watch: Annotated[bool, "Keep refreshing until you press Ctrl-C."] = False,
        every: Annotated[
            Duration, "Refresh interval for --watch, such as 500ms or 1m (default: 2s)."
        ] = None,
        all: Annotated[bool, "Also list every process, checkpoints and recent errors."] = False,
    ) -> "Result[Status]":
        """Show the latest job, faults, replicas, workers and processes.

        Exits with code 1 if a host or replica is unreachable, or if a solution has raised an
        exception.

        Example: fab status --watch
        """
        from faultline.cluster.observe.show_status import status

        inventory = self._open()
        seconds = option_values.EVERY.optional("--every", every, default=2.0)
        if not watch:
            self._warn_ignored("without --watch", every=every)

        refresh_seconds = seconds if watch else None
        return status(inventory, job or "", self._listener, every=refresh_seconds, everything=all)

    @command
    def wait_ready(
        self,
        *,
        process: Annotated[Names, "Wait only for these programs (default: all)."] = None,
        host: Annotated[Hosts, "Wait only on these hosts (default: all)."] = None,
        timeout: Annotated[
            Duration,
            "Maximum time to wait, such as 90s or 20m (default: the inventory's ready_seconds).",
        ] = None,
    ) -> "Result[Readiness]":
        """Wait until all processes are up and your programs are ready.

        Exits with code 1 if the timeout expires first.

        Example: fab wait-ready --timeout 20
        """
        from provision.restart import wait_ready

        seconds = units.duration(0).optional("--timeout", timeout, default=None)
        inventory = self._open()
        hosts = named_hosts(inventory, "--host", host)
        return wait_ready(inventory, hosts, units.listed(process), seconds, self._listener)

    @command
    def restart(
        self,
        *,
        process: Annotated[Text, "Restart only this program (default: all your programs)."] = None,
        host: Annotated[Hosts, "Restart only on these hosts (default: all)."] = None,
        empty: Annotated[
            bool, "Delete the programs' logs and empty their directories first."
        ] = False,
        setup: Annotated[
            bool, "Do not record the restart as a fault, because it only prepares for a test."
        ] = False,
        dry_run: DryRun = False,
    ) -> "Result[Readiness]":
        """Restart your programs and wait until they are ready.

        The restart is recorded as a fault, so it appears in `fab faults` and in test reports.

        Exits with code 1 if a program is not ready within the inventory's ready_seconds (60 s).

        Example: fab restart --empty
        """
        from faultline.cluster.faults.kinds.restarts import restart

        call = FaultCall(self._open(), self._listener, host, process, dry_run=dry_run)
        return restart(call, empty=empty, setup=setup)

    @command
    def logs(
        self,
        *,
        host: Annotated[Hosts, "Show only these hosts (default: all that run the process)."] = None,
        process: Annotated[Text, "Process name as shown by `fab status`, or 'supervisord'."] = None,
        job: Annotated[
            Text, "Show the app's output for this map-reduce job instead of a process log."
        ] = None,
        follow: Annotated[bool, "Keep printing new lines until you press Ctrl-C."] = False,
        lines: Annotated[
            Number, "Number of lines to show from the end of each log (default: 100)."
        ] = 100,
    ) -> "Result[Log]":
        """Show a program's log, merging the lines of several hosts by time.

        Exits with code 1 if a host's log cannot be read.

        Example: fab logs --host h1,h2 --process worker-0 --follow
        """
        from faultline.cluster.observe import logs

        if follow and not self._listener.is_person:
            raise UsageError(
                "--follow never returns, so it cannot be used with --json or from Python."
            )

        inventory = self._open()
        line_count = units.count(0, 999_999).option("--lines", lines)
        if job is not None:
            if process or follow:
                raise UsageError("--job cannot be used with --process or --follow.")
            hosts = named_hosts(inventory, "--host", host)
            return logs.of_tasks(inventory, hosts, job, line_count, self._listener)

        program = logs.only_program(inventory) if process is None else process
        if host is None:
            hosts = logs.hosts_of(inventory, program)
        else:
            hosts = named_hosts(inventory, "--host", host)

        if follow:
            return logs.follow(inventory, hosts, program, line_count, self._listener)
        return logs.of_program(inventory, hosts, program, line_count, self._listener)

    @command
    def connect(
        self, *, host: Annotated[Text, "Host name (default: the first host)."] = None
    ) -> "Result[ConnectionDetails]":
        """Show how to connect to Redis from redis-cli or Python.

        The connection uses the read-only Redis user `reader`.

        Example: fab connect --host h1
        """
        return word_count_of(self).connect(host=host)

    @command
    def checkpoint(
        self, *, host: Annotated[Hosts, "Save only on these hosts (default: all)."] = None
    ) -> "Result[Checkpoints]":
        """Save a snapshot of every Redis server to disk.

        Prints the duration and size of each checkpoint. Exits with code 1 if any checkpoint fails.

        Example: fab checkpoint --host h2
        """
        from faultline.cluster.replicas.checkpoint import checkpoint

        inventory = self._open_counting()
        hosts = named_hosts(inventory, "--host", host, inventory.redis_hosts)
        return checkpoint(inventory, hosts)

    @own_process
    @command
    def exec(
        self,
        command: Annotated[Text, "A program and its arguments, or a quoted command line."] = None,
        *,
        host: Annotated[Text, "Run the program in this host's network."] = None,
        process: Annotated[
            Text,
            "Run it as this program of yours instead of as root, with its user, directory,"
            " environment and placeholders. This also works on SSH hosts.",
        ] = None,
    ) -> "Result[ExecResult]":
        """Run a command inside the cluster, as root or as one of your programs.

        If you created the cluster as an ordinary user, its hosts run in private namespaces that
        other programs cannot see. This command runs a program inside those namespaces and exits
        with the program's exit code. Without --process, it only works with local hosts.

        Example: fab exec --host h1 ip address
        """
        from provision import shell

        inventory = self._open()
        if command is None:
            raise UsageError("Specify a program to run, as in `fab exec --host h1 ip address`.")

        target = named_host(inventory, "--host", host) if host else None
        if process:
            return shell.run_as_program(inventory, host, process, command, self._listener)
        return shell.run(inventory, target, command, self._listener)

    @command
    def shell(
        self, *, host: Annotated[Text, "Open the shell in this host's network."] = None
    ) -> "Result[ExecResult]":
        """Open a shell inside the local cluster (see `exec`).

        Example: fab shell
        """
        from provision import shell

        inventory = self._open()
        target = named_host(inventory, "--host", host) if host else None
        shell.shell(inventory, target, self._listener)  # never returns
