"""Adapt Fabric's connection, runner and executor classes to inventory hosts.

Commands and file transfers go through the host's connector instead of paramiko.
"""

from __future__ import annotations

import shlex
import signal
import sys
from typing import IO, Any, NoReturn

import fabric  # type: ignore[import-untyped]
from fabric.exceptions import NothingToDo  # type: ignore[import-untyped]
from fabric.tasks import ConnectionCall  # type: ignore[import-untyped]
from invoke.exceptions import Exit
from invoke.runners import Local, Runner
from invoke.tasks import Call
from invoke.terminals import pty_size

from faultline.cluster.commands.command import Error, Options
from faultline_common.reporting.exit_codes import INTERRUPTED, UNKNOWN, CommandError
from faultline_common.reporting.output import with_program_name
from provision.clusters.named_inventory import open_inventory
from provision.connect.contract import CommandFailed, ConnectionFailed, Connector, run_as
from provision.connect.fabric_transport import Files, Session
from provision.connect.factory import connect_from_outside
from provision.connect.placement import remapped_address_error
from provision.host.programs import isolation_prefix
from provision.inventory.schema import Host, Inventory

#: A script that runs its arguments in a new pseudo-terminal and returns a shell-style exit code.
#: It then writes a line to the pipe that the command inherited as descriptor 9.
ON_TERMINAL = """
import os, pty, signal, sys
for number in (signal.SIGPIPE, signal.SIGXFSZ):
    signal.signal(number, signal.SIG_DFL)
reading, writing = os.pipe()
os.dup2(reading, 9)
code = os.waitstatus_to_exitcode(pty.spawn(sys.argv[1:]))
os.write(writing, b"\\n")
sys.exit(128 - code if code < 0 else code)
"""
#: A terminal has its own session, which `Session.kill` does not reach, and the command may ignore
#: the hangup. This kills that session if ON_TERMINAL dies without writing its line.
TERMINAL_GUARD = (
    'setsid -f sh -c "read -r _ || { kill -KILL -$$; pkill -KILL -s $$; }" <&9 &>/dev/null;'
    " exec 9<&-"
)


class Connection(fabric.Connection):  # type: ignore[misc]
    """A Fabric connection to an inventory host.

    Commands run as root. Relative paths are resolved against the host's directory.
    """

    is_connected = False
    inventory: Inventory
    connector: Connector
    folder: str
    sessions: set[Session]

    def __init__(
        self, inventory: Inventory, name: str, config: fabric.Config | None = None
    ) -> None:
        host = _find_host(inventory, name)

        # Fabric's constructor would look the name up in ssh_config, where it might refer to a
        # different machine. Give it a lazy Config, which skips that file, and then the real one.
        super().__init__(name, user="root", config=fabric.Config(lazy=True))
        self.config = config or fabric.Config(overrides={"load_ssh_configs": False})
        self.config.runners.remote = _make_runner
        if self.config.runners.local is Local:
            self.config.runners.local = LocalRunner

        # Normal assignment would store these in the config, which all `fab` connections share.
        self.__dict__.update(
            inventory=inventory,
            folder=inventory.folder(host),
            sessions=set(),
            connector=connect_from_outside(inventory, host),
        )

    def open(self) -> None:
        """Connect to the host. Raises Error if it is unreachable or not provisioned."""
        if signal.getsignal(signal.SIGCHLD) == signal.SIG_IGN:
            raise Error(
                "This program ignores SIGCHLD, so failed commands would seem to succeed. Call"
                " `signal.signal(signal.SIGCHLD, signal.SIG_DFL)` first."
            )
        if self.is_connected:
            return

        try:
            self.connector.run(f"test -x {self.folder}/env/bin/python")
        except CommandFailed:
            raise Error(f"{self.host} is not provisioned. Run `fab provision`.") from None
        except ConnectionFailed as error:
            raise Error(str(error)) from None
        self.is_connected = True

    def close(self) -> None:
        """Kill any running commands and disconnect. The next command reconnects automatically."""
        for session in list(self.sessions):
            session.kill()
        self.connector.close()
        self.is_connected = False

    def sudo(self, command: str, **options: Any) -> Any:
        """Run a command as `user` (default: root), without needing sudo or a password."""
        options.pop("password", None)
        user = options.pop("user", self.config.sudo.user)
        return self.run(run_as(user or "root") + command, **options)

    def sftp(self) -> Files:
        self.open()
        return Files(self.connector, self.folder)

    def _refuse(self, *_: object, **__: object) -> NoReturn:
        raise Error(
            f"{self.host}: shell() and port forwarding are not supported. Use `fab shell` or ssh."
        )

    shell = forward_local = forward_remote = create_session = _refuse


class _OptionalStdin(Runner):
    """Lets a runner work if `sys.stdin` cannot be read, as when pytest is capturing the output."""

    def read_our_stdin(self, input_: IO[Any]) -> str | None:
        try:
            return super().read_our_stdin(input_)
        except OSError:
            if input_ is not sys.stdin:
                raise
        # An empty string closes the command's input, which a watcher still needs for its answers.
        return None if self.watchers else ""


class LocalRunner(_OptionalStdin, Local):
    """The runner for `Connection.local`."""


class SessionRunner(_OptionalStdin, fabric.Remote):  # type: ignore[misc]
    """A Fabric runner that uses a `Session` instead of a paramiko channel."""

    session: Session
    timed_out = False

    def start(self, command: str, shell: str, env: dict[str, str]) -> None:  # noqa: ARG002
        if self.opts["disown"]:
            raise Error(
                "disown=True is not supported, because the command would be killed when this"
                " program exits. Use `nohup ... &` instead."
            )
        if reason := remapped_address_error(self.context.inventory, command):
            raise Error(reason)

        self.session = Session(self.context.connector, self._shell_line(command, env))
        self.context.sessions.add(self.session)

    def _shell_line(self, command: str, env: dict[str, str]) -> str:
        """Return the shell code that runs a command in the host's directory and namespaces."""
        connection = self.context

        # As in Fabric, the host's shell expands the values: {"PATH": "$PATH:/opt/bin"}.
        exports = "".join(f"export {name}={value}\n" for name, value in env.items())
        script = exports + command
        bash = _bash_on_terminal(script) if self.using_pty else ["bash", "-c", script]

        prefix = isolation_prefix.for_commands(connection.inventory, connection.connector.host)
        return f"cd {connection.folder} && exec {shlex.join([*prefix, *bash])}"

    def read_proc_stdout(self, num_bytes: int) -> bytes:
        return self.session.stdout.read(num_bytes)

    def read_proc_stderr(self, num_bytes: int) -> bytes:
        return self.session.stderr.read(num_bytes)

    def write_proc_stdin(self, data: str) -> None:
        if data:
            self.session.send(data.encode(self.encoding))

    def close_proc_stdin(self) -> None:
        self.session.send(b"")

    @property
    def process_is_finished(self) -> bool:
        return self.returncode() is not None

    def returncode(self) -> int | None:
        return self.session.exit_code()

    def send_interrupt(self, interrupt: KeyboardInterrupt) -> None:
        self.session.kill()
        raise interrupt

    def kill(self) -> None:
        """Kill the command when its timeout expires."""
        self.timed_out = True  # Invoke would not report this until its timer thread exits
        self.session.kill()

    def stop(self) -> None:
        super().stop()
        if hasattr(self, "session"):
            self.session.kill()
            self.context.sessions.discard(self.session)


def _bash_on_terminal(script: str) -> list[str]:
    """Return a command that runs a script in a pseudo-terminal of the same size as the user's."""
    columns, rows = pty_size()
    setup = f"{TERMINAL_GUARD}; stty cols {columns} rows {rows}; export TERM=vt100\n"
    return ["env/bin/python", "-ISc", ON_TERMINAL, "bash", "-c", setup + script]


def _make_runner(context: fabric.Connection, **options: object) -> fabric.Remote:
    """Return our runner for faultline connections, and Fabric's default runner otherwise.

    The fallback is needed because ordinary Fabric connections may share our configuration.
    """
    if isinstance(context, Connection):
        return SessionRunner(context, **options)
    return fabric.Remote(context, **options)


class InventoryExecutor(fabric.Executor):  # type: ignore[misc]
    """Runs tasks on hosts from the default inventory, after validating all host names."""

    def parameterize(self, call: Call, connection_init_kwargs: dict[str, str]) -> Call:
        """Return a copy of a task's call that runs on one host."""
        if set(connection_init_kwargs) != {"host"}:
            raise Error(
                f"Expected only a host name, got {connection_init_kwargs}."
                " Connection settings come from the inventory."
            )

        inventory = open_inventory(None, reaches_hosts=False)
        host = _find_host(inventory, connection_init_kwargs["host"])
        init_kwargs = {"inventory": inventory, "host": host.name}
        return call.clone(into=_InventoryCall, with_={"init_kwargs": init_kwargs})

    def execute(self, *tasks: tuple[str, Options]) -> object:
        """Run tasks, each given by its name and options. Errors exit as they do in a command."""
        try:
            return super().execute(*tasks)
        except CommandError as error:
            raise Exit(with_program_name(str(error)), error.code) from None
        except NothingToDo:
            raise Exit("Specify the hosts to run on, such as -H h1,h2.", UNKNOWN) from None
        except KeyboardInterrupt:
            raise Exit(code=INTERRUPTED) from None


class _InventoryCall(ConnectionCall):  # type: ignore[misc]
    """A call that passes our kind of connection to its task."""

    def make_context(self, config: fabric.Config, *_: object, **__: object) -> Connection:
        return Connection(self.init_kwargs["inventory"], self.init_kwargs["host"], config)


def _find_host(inventory: Inventory, name: str) -> Host:
    try:
        return inventory.host(name)
    except KeyError as error:
        raise Error(error.args[0]) from None
