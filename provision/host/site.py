"""The desired state of a host, expressed as an ordered list of stages.

Each stage examines facts about the host and yields the actions to take. The facts are gathered
again only after packages are installed, the disk is changed or the host is stopped. Any other
change just marks the facts as stale and records which programs must restart.
"""

from __future__ import annotations

import json
import shlex
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from functools import lru_cache, partial
from threading import Lock
from zlib import crc32

from provision.agent.programs import reaper
from provision.connect.contract import run_as
from provision.connect.factory import capabilities
from provision.connect.placement import LOOPBACK
from provision.connect.rosters import ROSTER, Roster
from provision.host import (
    config_files,
    disk_image,
    integrity,
    isolation_prefix,
    layout,
    operations,
    program_files,
    raft_files,
    server_commands,
    start_order,
    steps,
    supervision,
    worker_groups,
)
from provision.host.config_files import render
from provision.host.facts import Facts, redis_failure
from provision.host.operations import (
    Action,
    Command,
    NoOp,
    PreconditionError,
    WriteFile,
)
from provision.host.plan import Stage
from provision.host.preconditions import (
    check_format,
    check_redis,
    install_packages,
    placement_problems,
)
from provision.host.redis_users import USERS, commands
from provision.host.secrets import host_tls
from provision.host.secrets.secret_files import Identity, Key, Reader, install_passwords
from provision.host.stored_config import StoredConfig
from provision.host.supervision import DRIVER, REDIS, RELOAD, REPAIR, SENTINEL, UPDATE, WORKERS
from provision.inventory.schema import Host, Inventory
from provision.software import raft
from provision.software.wheels import Bundle, Platform, WheelError, bundle

REDIS_WAIT_SECONDS = 60
#: How long Raft nodes wait for each other, in seconds. They are provisioned in parallel.
JOIN_SECONDS = 120
#: By default, the Redis servers on a machine share this fraction of its memory. Each server's limit
#: is rounded down to a multiple of MEMORY_STEP bytes.
MEMORY_SHARE, MEMORY_STEP = 0.6, 64 << 20

_building = Lock()


@dataclass
class Site:
    """The provisioning stages for one host.

    `roster` is the roster to store, and `old_roster` is the one that the host has now. `identity`
    has the host's keys and certificates, or is None if TLS is off. `is_new_cluster` is True if no
    host has been provisioned yet.
    """

    inventory: Inventory
    host: Host
    secrets: Mapping[str, Key]
    roster: Roster = Roster(members=())  # noqa: RUF009 - it is immutable
    old_roster: Roster | None = None
    identity: Identity | None = None
    is_new_cluster: bool = False

    def __post_init__(self) -> None:
        inventory, host = self.inventory, self.host
        self.folder = inventory.folder(host)
        self.cluster_folder = inventory.cluster_folder(host)
        self.environments = f"{self.cluster_folder}/env"
        self.counting = inventory.cluster.counting
        self.has_redis = host in inventory.redis_hosts
        self.is_origin = host in inventory.origins
        self.repairs = host in (*inventory.repairing, *inventory.saving)
        self.is_raft = server_commands.is_raft(inventory)
        self.copies_raft = bool(server_commands.copied_raft_files(inventory))
        self.has_sentinel = self.counting and inventory.redis.replication == "wait"
        self.shares_machine = capabilities(inventory).is_local
        self.own_programs = [program.name for program in inventory.programs_of(host)]
        #: The sections of programs.conf that are changed by `files`, or None if unknown.
        self._updated: list[str] | None = None
        self.stages = (
            Stage(self.software, gather_again=True, step=steps.SYSTEM_PACKAGES),
            Stage(lambda facts: disk_image.mounted(facts, inventory, host), gather_again=True),
            Stage(self.stranded_redis, gather_again=True),
            Stage(self.redis_without_user, gather_again=True),
            Stage(self.base, step=steps.PORTS_AND_USERS),
            *([raft_files.stage(inventory, host)] if self.copies_raft else []),
            Stage(self.files, step=steps.PYTHON_ENVIRONMENT),
            Stage(self.contents, gather_again=True, step=steps.DATA_FILES),
            Stage(
                lambda facts: disk_image.moved(facts, inventory, host, self._save_redis()),
                gather_again=True,
                step=steps.DISK,
            ),
            Stage(self.programs, step=steps.SUPERVISORD),
            Stage(self.library, step=steps.REDIS_FUNCTIONS),
        )

    def software(self, facts: Facts) -> Iterator[Action]:
        """Install any missing system programs on a remote host.

        For local hosts, the programs have already been installed on this machine.
        """
        check_format(facts)
        if problems := list(placement_problems(facts, self.inventory, self.host)):
            raise PreconditionError(" ".join(problems))
        if not self.shares_machine:
            yield from install_packages(facts)

    def stranded_redis(self, facts: Facts) -> Iterator[Action]:
        """Kill the host's programs if Redis's directory was deleted while it was running.

        Redis can then neither save its data nor shut down. It gets the data back from the saved
        results and the other replicas.
        """
        deleted = [f"{self.folder}/{name} (deleted)" for name in ("redis", "disk/redis")]
        if not any(listener.directory in deleted for listener in facts.listeners):
            return
        config = f"{self.folder}/etc/wc.json"
        save = f"{self.folder}/env/bin/python -P -m wc results --save --config {config}"
        command = f"{run_as(self.inventory.worker_user)}{save} || :"  # its files may be gone too
        yield Command("save the results, because Redis has lost its directory", command)
        yield self._stop_everything(facts, now=True)

    def redis_without_user(self, facts: Facts) -> Iterator[Action]:
        """Stop the host's programs if Redis's user was deleted while it was running.

        The user may get another ID when it is created again, and the old server could then no
        longer write to its directory.
        """
        is_running = self.has_redis and REDIS in (facts.programs or ()) and bool(facts.listeners)
        if is_running and self.inventory.redis_user not in facts.users:
            stop = self._stop_everything(facts)
            yield replace(stop, command=f"{self._save_redis()} </dev/null; {stop.command}")

    def base(self, facts: Facts) -> Iterator[Action]:
        """Check the Redis version and ports, then create users and directories."""
        if self.counting:
            check_redis(facts)
        if self.has_redis:
            yield from operations.port_is_free(facts, self.folder, self.inventory.redis.port)
        if self.has_sentinel:
            port = self.inventory.redis.sentinel_port
            yield from operations.port_is_free(facts, self.folder, port, "sentinel_port")
        yield from operations.base_folder(facts, self.host.data)
        comment = layout.user_comment(self.inventory.cluster.name)
        if self.counting:
            yield from operations.cluster_user(facts, self.inventory.redis_user, comment)
        if self.inventory.workers.user:
            yield from operations.existing_user(facts, self.inventory.worker_user)
        else:
            yield from operations.cluster_user(facts, self.inventory.worker_user, comment)
        yield steps.DIRECTORIES
        kind = "" if capabilities(self.inventory).has_firewall else LOOPBACK
        yield from operations.cluster_folder(facts, self.host.data, self.cluster_folder, kind)
        yield from operations.marked_folder(facts, self.folder)
        yield from self._directories(facts)

    def _directories(self, facts: Facts) -> Iterator[Action]:
        directory, folder = partial(operations.directory, facts), self.folder
        for path in (self.environments, f"{folder}/etc", f"{folder}/run"):
            yield from directory(path, "root", "root", 0o755)
        # Running programs do not recover if they lose a directory, or their access to it.
        running = supervision.program_groups(facts.programs or ())
        reload = (RELOAD,) if running else ()
        yield from directory(f"{folder}/log", "root", "root", 0o755, notify=reload)
        worker, redis = self.inventory.worker_user, self.inventory.redis_user
        if self.counting:
            group = self._worker_group(facts)
            yield from directory(f"{folder}/etc/secrets", "root", "root", 0o711)
            notify = reload if REDIS in running else ()
            # The driver needs to see checkpoint sizes, but only Redis may read the files.
            yield from directory(f"{folder}/redis", redis, group, 0o710, notify=notify)
            notify = reload if WORKERS in running else ()
            yield from directory(f"{folder}/jobs", worker, group, 0o755, notify=notify)
            yield from directory(f"{folder}/crash", worker, group, 0o755)
        if self.has_sentinel:  # the files that Redis and Sentinel write here contain a password
            notify = reload if SENTINEL in running else ()
            yield from directory(f"{folder}/sentinel", redis, redis, 0o700, notify=notify)

    def files(self, facts: Facts) -> Iterator[Action]:
        """Set up the Python environment, secrets and configuration."""
        built = _bundle(facts)
        environment = f"{self.environments}/{built.name}"
        link = facts.paths.get(f"{self.folder}/env")
        is_in_use = environment in facts.programs_conf or bool(link and link.target == environment)
        yield from operations.environment(
            facts,
            built,
            self.environments,
            f"{self.folder}/run",
            notify=(RELOAD,) if is_in_use else (),
        )
        yield from operations.link(facts, f"{self.folder}/env", environment)
        group = self._worker_group(facts)
        driver = (DRIVER,) if self.is_origin else ()
        repair = (REPAIR,) if self.repairs else ()
        readers = (*driver, *repair, WORKERS)
        clients = Reader(self.inventory.worker_user, group, readers)
        if self.counting:
            yield steps.SECRETS
            yield from install_passwords(facts, self.inventory, self.host, self.secrets, clients)
        if self.identity:
            yield steps.CERTIFICATES
            yield from host_tls.install(facts, self.inventory, self.host, self.identity, clients)
        yield steps.CONFIGURATION
        yield from program_files.install(
            facts, self.inventory, self.host, group, self._packages(facts)
        )
        values = self._values(facts, environment)
        etc = f"{self.folder}/etc"
        content = config_files.wc_json(self.inventory, self.host)
        notify = _affected_readers(readers, facts.config, StoredConfig.decode(json.loads(content)))
        config = operations.file(
            facts, f"{etc}/wc.json", content, group=group, mode=0o640, notify=notify
        )
        if self.has_redis:
            if not self._had_redis(facts):
                yield from config  # `convert` needs this to find data left by an earlier Redis
            yield from self._convert_data(facts)
            yield from self._redis_files(facts, values)
        yield from config
        yield from self._roster_file(facts)
        for name, handler in (("programs.conf", UPDATE), ("supervisord.conf", RELOAD)):
            content = render(name, values)
            yield from operations.file(facts, f"{etc}/{name}", content, notify=(handler,))
        if _has_read_programs_conf(facts):
            programs_conf = render("programs.conf", values).decode()
            self._updated = supervision.updated_sections(facts.programs_conf, programs_conf)
        if self.has_sentinel and self.is_new_cluster and self.is_origin:
            # This lets the first primary start before the other servers are up.
            yield from operations.file(facts, f"{etc}/new-cluster", b"")
        if unit := self._unit(facts):
            content = render("faultline.service", values)
            path = layout.unit_path(self.inventory.cluster.name)
            yield from operations.file(facts, path, content, notify=(RELOAD,))
            is_enabled = layout.unit_link(self.inventory.cluster.name) in facts.paths
            if facts.programs is not None and not is_enabled:  # starting it also enables it
                yield Command(f"enable {unit}", f"systemctl enable --quiet {unit}")

    def contents(self, facts: Facts) -> Iterator[Action]:
        """Repair the owners and modes of the files that programs have written.

        They are wrong after a `chown -R`, or a change of [workers] user. The second pass catches
        any files that were written in the meantime. The first lets the programs save their data.
        """
        trees = integrity.trees(self.inventory, self.host)
        wrong = [tree for tree in trees if tree.path in facts.wrong_trees]
        if not wrong:
            yield NoOp("the programs' files have the right owners and modes")
            return
        repair = "; ".join(tree.repair_command() for tree in wrong)
        stop = self._stop_everything(facts)
        yield replace(
            stop, command=f"{{ {repair}; {self._save_redis()}; }} </dev/null && {stop.command}"
        )
        paths = ", ".join(tree.path for tree in wrong)
        yield Command(f"set the owners and modes of the files in {paths}", f"set -e; {repair}")

    def programs(self, facts: Facts) -> Iterator[Action]:
        # If counting is off, the log may belong to a user program named redis.
        is_damaged = facts.damaged and self.counting
        if is_damaged and not facts.library.responds and not self.is_raft:
            # supervisord keeps retrying. An attempt that has opened the damaged data would still
            # fail after the move, and the next attempt may be minutes away.
            if facts.programs and REDIS in facts.programs:
                yield supervision.kill(self.folder, REDIS)
                facts = replace(facts, programs=facts.programs | {REDIS: "STOPPED"})
            saved = "appendonlydir" if facts.append_only == "yes" else "dump.rdb"
            yield from operations.quarantine_data(f"{self.folder}/redis/{saved}")
        starts = list(
            supervision.supervised(
                replace(facts, pending=_pending(facts)),
                self.folder,
                self.inventory.users,
                layout.program_names(self.inventory, self.host),
                self._unit(facts),
                self._save_redis(),
                self.own_programs,
                self._updated,
            )
        )
        deferrals = start_order.deferrals(self.inventory, self.own_programs)
        if deferrals and any(isinstance(action, Command) for action in starts):
            yield supervision.defer(self.folder, deferrals)
        yield from starts
        if not self.inventory.redis.tls:
            yield from host_tls.remove(facts, self.folder)
        yield from supervision.no_stale_faults(facts, self.folder)
        current = _bundle(facts).name
        linked = [bundle.name for bundle in self._packages(facts).values()]
        yield from operations.unused_environments(facts, self.cluster_folder, current, linked)

    def library(self, facts: Facts) -> Iterator[Action]:
        """Undo runtime changes to Redis's settings, and load the current function library."""
        if not self.has_redis:
            yield NoOp("no Redis on this host")
            return
        library = facts.library
        restarted = self._may_restart_redis(facts)
        if (changed := library.changed_settings) and not restarted:
            yield Command(
                f"restore Redis settings: {', '.join(changed)}",
                f"{self._redis_admin('restore')} --redis-config {self.folder}/etc/redis.conf",
            )
        if not restarted and library.is_current:
            yield NoOp(f"Redis is running with function library {library.loaded_version}")
            return
        load = server_commands.admin_command(self.inventory, self.host, "load")
        if self.is_raft:
            show_log = f"{{ tail -n 5 {self.folder}/log/redis.log >&2; exit 1; }}"
            command = f"{load} --wait {JOIN_SECONDS} || {show_log}"
            yield Command("join the Raft cluster and load its function library", command)
        else:
            command = f"{load} --wait {REDIS_WAIT_SECONDS} || {redis_failure(self.folder)}"
            if self.has_sentinel:
                command = f"trap 'rm -f {self.folder}/etc/new-cluster' EXIT; {command}"
            yield Command("load the function library into Redis", command)

    def changes_links(self, facts: Facts) -> bool:
        """Return True if the ports, the passwords or the certificate authority will change."""
        redis = self.inventory.redis
        passwords = {u: facts.paths.get(layout.secret_path(self.folder, u)) for u in self.secrets}
        return (
            any(server.port != redis.port for server in facts.config.servers)
            or any(server.port != redis.sentinel_port for server in facts.config.sentinels)
            or any(not old or old.sha256 != self.secrets[u].sha256 for u, old in passwords.items())
            or facts.config.has_tls != redis.tls
            or bool(self.identity and self.identity.ca_certificate != facts.ca_certificate)
        )

    def _may_restart_redis(self, facts: Facts) -> bool:
        pending = _pending(facts)
        if facts.programs is None or pending & {REDIS, RELOAD}:
            return True
        return UPDATE in pending and not supervision.only_resizes(self._updated)

    def _stop_everything(self, facts: Facts, *, now: bool = False) -> Command:
        """Return a command that stops the host's processes. The `programs` stage starts them."""
        names = layout.program_names(self.inventory, self.host)
        python = shlex.quote(facts.python_path)
        return supervision.stop_to_restart(
            python, self.folder, self.inventory.users, names, now=now
        )

    def _roster_file(self, facts: Facts) -> Iterator[Action]:
        """Write the roster. Provisioning the same cluster from somewhere else is not a change."""
        path = f"{self.folder}/etc/{ROSTER}"
        previous_project = self.old_roster.project if self.old_roster else None
        with_previous = replace(self.roster, project=previous_project).encode()
        (otherwise,) = operations.file(facts, path, with_previous)
        for action in operations.file(facts, path, self.roster.encode()):
            if isinstance(action, WriteFile) and isinstance(otherwise, NoOp):
                yield replace(action, is_bookkeeping=True)
            else:
                yield action

    def _redis_files(self, facts: Facts, values: dict[str, object]) -> Iterator[Action]:
        """Write the configuration of Redis, and of Sentinel in wait mode."""

        def file(name: str, content: bytes, *notify: str) -> Iterator[Action]:
            path, group = f"{self.folder}/etc/{name}", self.inventory.redis_user
            secret = self.is_raft or name.endswith(".acl")
            return operations.file(
                facts, path, content, group=group, mode=0o640, secret=secret, notify=notify
            )

        for name in ("redis.conf", "users.acl"):
            yield from file(name, render(name, values), REDIS)
        if self.has_sentinel:
            launcher = config_files.servers_json(self.inventory, self.host, facts.server)
            yield from file("servers.json", launcher, REDIS, SENTINEL)
            for name in ("sentinel.conf", "sentinel.acl"):
                yield from file(name, render(name, values), SENTINEL)

    def _convert_data(self, facts: Facts) -> Iterator[Action]:
        """Convert the saved Redis data before redis.conf switches to another persistence format.

        This works whether or not Redis is running, and Redis can safely restart at any point
        afterward.
        """
        append_only = "yes" if self.inventory.redis.durability == "aof" else "no"
        # Damaged data is moved aside instead, and Raft uses its own format.
        if facts.append_only in ("", append_only) or facts.damaged or self.is_raft:
            yield NoOp("Redis data does not need converting")
            return
        yield Command(
            f"convert Redis data for durability = {self.inventory.redis.durability}",
            f"{self._redis_admin('convert')} --redis-config {self.folder}/etc/redis.conf"
            f" --user {self.inventory.redis_user} --server {shlex.quote(facts.server)}",
        )

    def _had_redis(self, facts: Facts) -> bool:
        """Return True if this host runs Redis according to its existing configuration file."""
        return facts.config.has_redis_on(self.host.name)

    def _redis_admin(self, action: str) -> str:
        command = server_commands.admin_command(self.inventory, self.host, action)
        durability = self.inventory.redis.durability
        return f"{command} --durability {durability} --wait {REDIS_WAIT_SECONDS}"

    def _save_redis(self) -> str:
        """Return a command that saves the Redis data so that it survives a restart."""
        if not self.has_redis or self.is_raft:
            return ":"
        return f"{self._redis_admin('keep')} >/dev/null"

    def _unit(self, facts: Facts) -> str | None:
        """Return the systemd unit name, or None if the host is local or does not use systemd."""
        one_host = facts.systemd and not self.shares_machine
        return layout.unit_name(self.inventory.cluster.name) if one_host else None

    def _max_memory(self, facts: Facts) -> int:
        """Return the Redis memory limit in bytes, or 0 for no limit.

        By default, MEMORY_SHARE of a machine's memory is divided among its Redis servers.
        """
        max_memory = self.inventory.redis.max_memory
        if isinstance(max_memory, int):
            return max_memory
        servers = max(1, len(self.inventory.redis_hosts)) if self.shares_machine else 1
        share = int(facts.memory * MEMORY_SHARE / servers)
        # Round down, because the total varies slightly between kernels and any change restarts
        # Redis.
        return share if share < MEMORY_STEP else share - share % MEMORY_STEP

    def _worker_group(self, facts: Facts) -> str:
        user = facts.users.get(self.inventory.worker_user)
        return user.group if user else self.inventory.worker_user

    def _packages(self, facts: Facts) -> dict[str, Bundle]:
        """Build a package bundle for each program that sets `pip`.

        Raises PreconditionError if the required wheels cannot be obtained.
        """
        bundles = {}
        for program in (one for one in self.inventory.programs_of(self.host) if one.pip):
            try:
                bundles[program.name] = _bundle(facts, program.pip)
            except WheelError as error:
                raise PreconditionError(
                    f"[[programs]] {program.name}: pip = {json.dumps(program.pip)}: {error}\n"
                    "Check the names and versions. Each package must be available as a wheel,"
                    " because hosts do not build from source."
                ) from None
        return bundles

    def _values(self, facts: Facts, environment: str) -> dict[str, object]:
        """Return the template context."""
        needs_password = self.is_raft and self.has_redis
        raft_paths = server_commands.raft_paths(self.inventory, self.host)
        server = raft_paths[raft.SERVER] if self.copies_raft else facts.server
        workers = self.inventory.workers_of(self.host)
        existing = facts.programs_conf if _has_read_programs_conf(facts) else ""
        sections = supervision.sections(existing)
        return {
            **vars(self),
            **vars(self.inventory.redis),
            **vars(workers),
            "worker_groups": worker_groups.plan(sections, workers.per_host),
            "cluster": self.inventory.cluster.name,
            "host": self.host.name,
            "address": self.host.address,
            "environment": environment,
            "redis_server": shlex.quote(server).replace("%", "%%"),
            "raft_module": raft_paths[raft.MODULE],
            "is_root": facts.is_root,
            "peer_password": self.secrets["peer"].read().decode() if needs_password else "",
            "max_memory": self._max_memory(facts),
            "scales": layout.scales(self.inventory, self.host),
            "down_after": config_files.DOWN_AFTER_SECONDS,
            "servers": len(self.inventory.redis_hosts),
            "programs": self.own_programs,
            "reaper": reaper.__name__,
            "isolation": shlex.join(isolation_prefix.for_programs(self.inventory, self.host)),
            "worker_user": self.inventory.worker_user,
            "redis_user": self.inventory.redis_user,
            "tls_files": layout.tls_files(self.folder, layout.SERVER_KEY),
            "hashes": {user: password.sha256 for user, password in self.secrets.items()},
            "commands": {
                user: commands(user, facts.redis, self.inventory.redis.replication)
                for user in USERS
                if user != "admin"
            },
        }


def _bundle(facts: Facts, pip: tuple[str, ...] = ()) -> Bundle:
    """Return the bundle for a host's own Python environment, or for a program's `pip` packages.

    Unless the host uses the system Python, a hash of the interpreter's path is appended to the
    bundle's name.
    """
    with _building:  # hosts of the same platform share one bundle
        built = _build(pip, Platform(facts.python, facts.machine))
    if facts.python_path.startswith("/usr/bin/"):
        return built
    return replace(built, name=f"{built.name}-{crc32(facts.python_path.encode()):x}")


@lru_cache(maxsize=16)
def _build(pip: tuple[str, ...], platform: Platform) -> Bundle:
    if not pip:
        return bundle(platform)
    from provision.software import pip_bundles  # noqa: PLC0415 - slow, and few programs need it

    return pip_bundles.bundle(pip, platform)


def _affected_readers(
    readers: tuple[str, ...], old: StoredConfig, new: StoredConfig
) -> tuple[str, ...]:
    """Return the readers of wc.json that must restart when it changes from `old` to `new`.

    They all notice a new number of workers while they run, except that a driver only reads the
    limits for scaling when it starts.
    """
    changed = old.changed_keys(new)
    if not changed or changed - {"workers_per_host", "workers_most"}:
        return readers
    if DRIVER in readers and (old.can_scale or new.can_scale):
        return (DRIVER,)
    return ()


def _has_read_programs_conf(facts: Facts) -> bool:
    """Return False if supervisord is known to be running with another version of the file."""
    sections = supervision.sections(facts.programs_conf)
    return UPDATE not in facts.pending and worker_groups.are_loaded(sections, facts.programs)


def _pending(facts: Facts) -> frozenset[str]:
    """Return the programs that need a restart.

    Redis is included if its settings were changed at runtime and the `admin` user can no longer log
    in. Only a restart can restore access.
    """
    locked_out = facts.library.is_admin_locked_out
    return facts.pending | ({REDIS} if locked_out else set())
