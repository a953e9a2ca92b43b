"""Gather the facts that provisioning compares with a host's desired state. Nothing is changed."""

import grp
import hashlib
import os
import pwd
import re
import stat
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import psutil
from msgspec import Struct, structs

from faultline_common.protocol.messages import Message, RequestError
from faultline_migrations import FORMAT
from provision.agent import accounts, data_files, environments
from provision.agent.bootstrap import others_can_write
from provision.agent.faults.engine import ActiveFault
from provision.agent.inspection import Inspect, Listener
from provision.agent.programs import copied_files, prepare
from provision.agent.programs.copied_files import State, Version
from provision.agent.protocol import ON_DISK, Request

GATHER_SECONDS = 300  # an emulated machine needs more than a minute
#: The files that have this machine's memory limit, with cgroups v2 and v1.
MEMORY_LIMITS = ("/sys/fs/cgroup/memory.max", "/sys/fs/cgroup/memory/memory.limit_in_bytes")
PATH_KINDS = {stat.S_IFREG: "file", stat.S_IFDIR: "directory", stat.S_IFLNK: "link"}


class PathFact(Struct, frozen=True):
    """Metadata for an existing path.

    `kind` is "file", "directory", "link" or "other", and `mode` is an octal string such as "640".
    Links also have a `target`, and files have a `sha256` hex digest.
    """

    kind: str
    mode: str
    owner: str
    group: str
    target: str = ""
    sha256: str = ""

    def has_content(self, sha256: str | None) -> bool:
        """Return True if this is a regular file whose content has the given hash."""
        return self.kind == "file" and self.sha256 == sha256

    def has_permissions(self, owner: str, group: str, mode: int) -> bool:
        return (self.owner, self.group, self.mode) == (owner, group, f"{mode:o}")

    def allows(self, owner: str, group: str, mode: int) -> bool:
        """Return True if the path has this owner and group, and at least the rights in `mode`."""
        if (self.owner, self.group) != (owner, group):
            return False
        missing_rights = mode & ~int(self.mode, 8)
        return not missing_rights


class UserFact(Struct, frozen=True):
    """An existing user's primary group, passwd comment and UID."""

    group: str
    comment: str
    uid: str = ""


class DiskFact(Struct, frozen=True):
    """The state of a host's disk image (`[cluster] disk`)."""

    supports_loop_devices: bool = False
    has_image: bool = False
    image_size: int = 0  # in bytes
    is_mounted: bool = False
    holds_data: bool = False  # whether all data has been moved to the image
    is_incomplete: bool = False  # whether one of the data directories cannot be reached

    @property
    def is_usable(self) -> bool:
        return self.is_mounted and self.holds_data and not self.is_incomplete


class HostFacts(Struct, frozen=True, kw_only=True):
    """What the agent finds on its host. Versions are (major, minor, patch) tuples, or ()."""

    python: tuple[int, ...] = ()
    python_path: str = "python3"
    is_root: bool = True  # whether commands run as root and can change file ownership
    machine: str = ""
    memory: int = 0  # the bytes available to processes, or 0 if unknown
    users: dict[str, UserFact] = {}
    paths: dict[str, PathFact] = {}
    environments: dict[str, bool] = {}  # whether each Python environment is intact, by name
    unused_environments: frozenset[str] = frozenset()  # no link or process refers to these
    has_lost_supervisord: bool = False  # whether it is running although run/ was deleted
    pending: frozenset[str] = frozenset()  # programs that still need a restart
    listeners: Sequence[Listener] = ()
    #: Each program's state, or None if supervisord is not running in the host's network.
    programs: dict[str, str] | None = None
    damaged: bool = False  # whether Redis exited because it could not read its data
    faults: Sequence[ActiveFault] = ()
    not_ready: Sequence[str] = ()  # user programs that are not ready
    append_only: str = ""  # the `appendonly` value in redis.conf, or "" if the file is missing
    programs_conf: str = ""  # the contents of programs.conf
    wc_json: str = ""  # the contents of wc.json
    has_raft_log: bool = False  # whether the host's Raft node has joined a cluster
    format: int = 0  # the format of the host's data, or 0 if it has none yet
    #: The Python of a host that needs a migration, if a map-reduce job has pip packages for it.
    python_of_jobs: tuple[int, ...] = ()
    ca_certificate: bytes = b""
    host_certificate: bytes = b""
    disk: DiskFact = DiskFact()


class Gathered(Message):
    facts: HostFacts
    script_output: str


class GatherFacts(Request[Gathered]):
    """Gather a host's facts, including those of the given `paths` and `users`.

    The shell `script` runs meanwhile. In a cluster with `one_user`, "root" stands for that user.
    """

    paths: list[str]
    users: list[str]
    one_user: bool
    inspect: Inspect
    script: str

    def run(self, folder: str) -> Gathered:
        shell = ["sh", "-c", self.script]
        with subprocess.Popen(shell, stdout=subprocess.PIPE, errors="replace") as script:
            facts = self._installation_facts(folder)
            # The agent cannot read the state of a host of another release.
            if facts.format in (0, FORMAT):
                facts = structs.replace(facts, **structs.asdict(self.inspect.run(folder)))
            output, _ = script.communicate()
        return Gathered(facts=facts, script_output=output)

    def timeout(self) -> float:
        return GATHER_SECONDS

    def _installation_facts(self, folder: str) -> HostFacts:
        data_format = data_files.ReadFormat().run(folder)
        pending = Path(folder).glob("run/pending/[!.]*")
        unused = environments.unused(folder)
        has_run_folder = os.path.isdir(f"{folder}/run")
        supervisord = f"{folder}/env/bin/supervisord"
        append_only = re.search("^appendonly (.*)", _text(f"{folder}/etc/redis.conf"), re.MULTILINE)

        return HostFacts(
            python=sys.version_info[:3],
            python_path=sys.executable,
            is_root=os.geteuid() == 0,
            machine=os.uname().machine,
            memory=memory(),
            users=_user_facts(self.users),
            paths=path_facts(self.paths, one_user=self.one_user),
            environments=environments.intactness(folder),
            unused_environments=frozenset(path.name for path in unused),
            has_lost_supervisord=not has_run_folder and environments.is_named(supervisord),
            pending=frozenset(path.name for path in pending),
            damaged=data_files.is_damaged(folder),
            append_only=append_only[1].strip() if append_only else "",
            programs_conf=_text(f"{folder}/etc/programs.conf"),
            wc_json=_text(f"{folder}/etc/wc.json"),
            has_raft_log=os.path.exists(f"{folder}/redis/raftlog.db"),
            format=data_format,
            python_of_jobs=_python_of_jobs(folder) if 0 < data_format < FORMAT else (),
            ca_certificate=_content(f"{folder}/etc/tls/ca.crt"),
            host_certificate=_content(f"{folder}/etc/tls/host.crt"),
            disk=_disk_fact(folder),
        )


class WorkFolder(Message):
    """How a program's directory differs from its shipment."""

    states: dict[str, State]
    is_set_up: bool = False  # if not, the next start sets it up from scratch
    init: list[str] = []  # the init command that has run


class InspectWorkFolder(Request[WorkFolder]):
    """Compare a program's directory with the `wanted` versions of its files, as its `user`."""

    user: str
    work: str
    wanted: dict[str, Version]
    init: list[str]

    def run(self, folder: str) -> WorkFolder:
        # The user and the directory may not exist yet, or may need repair.
        with suppress(OSError, RequestError), accounts.acting_as(*accounts.ids(self.user)):
            record = prepare.load_record(Path(f"{self.work}.state", prepare.RECORD), self.wanted)
            copied = record["files"]
            states: dict[str, State] = {}
            for name, version in self.wanted.items():
                state = copied_files.compare(f"{self.work}/{name}", version, copied.get(name, []))
                if state != "current":
                    states[name] = state

            is_set_up = not prepare.needs_first_setup(self.work, record, self.init)
            return WorkFolder(states=states, is_set_up=is_set_up, init=record["init"])
        return WorkFolder(states=dict.fromkeys(self.wanted, "missing"))


class PathDetails(Message):
    """`keeper` is the user who controls the way to a path. `real_path` has no symlinks above it."""

    paths: dict[str, PathFact]
    users: dict[str, UserFact]
    keeper: str
    real_path: str


class InspectPath(Request[PathDetails]):
    """Describe a path that one of the user's steps manages, and the `owner` that it should have."""

    path: str
    owner: str = ""
    one_user: bool = False

    def run(self, folder: str) -> PathDetails:
        path = Path(self.path)
        real_path = path.parent.resolve() / path.name
        with suppress(ValueError):  # the way to the host's directory may have a link of our own
            real_path = folder / real_path.relative_to(Path(folder).resolve())

        # Provisioning has already checked the way to the host's directory.
        parents = [*reversed(path.parents), *reversed(real_path.parents)]
        unchecked = [str(parent) for parent in parents if not Path(folder).is_relative_to(parent)]
        keeper = "root"
        for parent, fact in path_facts(unchecked, one_user=self.one_user).items():
            if fact.owner != "root":
                keeper = fact.owner
                break
            if fact.kind == "directory" and others_can_write(parent):
                raise OSError(f"Other users can write to {parent}, so a step cannot use it safely.")
        return PathDetails(
            paths=path_facts([self.path], one_user=self.one_user),
            users=_user_facts([self.owner, keeper]),
            keeper=keeper,
            real_path=str(real_path),
        )


def memory() -> int:
    """Return the machine's memory in bytes, or its cgroup's limit if that is lower."""
    limits = [_text(path).strip() for path in MEMORY_LIMITS]
    return min([psutil.virtual_memory().total, *(int(text) for text in limits if text.isdigit())])


def _user_facts(names: list[str]) -> dict[str, UserFact]:
    """Describe the users that exist."""
    facts = {}
    for name in names:
        with suppress(KeyError):
            user = pwd.getpwnam(name)
            facts[name] = UserFact(_group_name(user.pw_gid), user.pw_gecos, str(user.pw_uid))
    return facts


def path_facts(paths: list[str], *, one_user: bool) -> dict[str, PathFact]:
    """Describe the paths that exist. A symlink into the disk image stands for its target."""
    facts = {}
    for path in paths:
        with suppress(OSError):
            fact = _path_fact(path)
            if fact.target.startswith("disk/"):
                fact = _path_fact(f"{os.path.dirname(path)}/{fact.target}")
            facts[path] = structs.replace(fact, owner="root", group="root") if one_user else fact
    return facts


def _path_fact(path: str) -> PathFact:
    status = os.lstat(path)
    kind = PATH_KINDS.get(stat.S_IFMT(status.st_mode), "other")
    return PathFact(
        kind,
        mode=f"{stat.S_IMODE(status.st_mode):o}",
        owner=_user_name(status.st_uid),
        group=_group_name(status.st_gid),
        target=os.readlink(path) if kind == "link" else "",
        sha256=hashlib.sha256(_content(path)).hexdigest() if kind == "file" else "",
    )


def _user_name(uid: int) -> str:
    with suppress(KeyError):
        return pwd.getpwuid(uid).pw_name
    return str(uid)


def _group_name(gid: int) -> str:
    with suppress(KeyError):
        return grp.getgrgid(gid).gr_name
    return str(gid)


def _python_of_jobs(folder: str) -> tuple[int, ...]:
    """Return the version of the host's Python, if wc/jobs/shipment.py has packages for it."""
    if not os.path.exists(f"{folder}/env/bin/python"):
        return ()

    for library in Path(folder).glob("env/lib/python3*"):
        version = library.name.removeprefix("python")
        patterns = [f"jobs/{'*/' * depth}{version}-*.pyz" for depth in range(3)]
        if any(any(Path(folder).glob(pattern)) for pattern in patterns):
            return tuple(int(part) for part in version.split("."))
    return ()


def _disk_fact(folder: str) -> DiskFact:
    data_paths = [f"{folder}/{name}" for name in ON_DISK]
    image = f"{folder}/disk.img"
    has_image_file = os.path.exists(image)
    is_mounted = os.path.ismount(f"{folder}/disk")
    is_moving = os.path.exists(f"{folder}/disk.tmp")

    return DiskFact(
        supports_loop_devices=os.path.exists("/dev/loop-control"),
        has_image=has_image_file or is_mounted,
        image_size=os.path.getsize(image) if has_image_file else 0,
        is_mounted=is_mounted,
        holds_data=all(map(os.path.islink, data_paths)) and not is_moving,
        is_incomplete=not all(map(os.path.isdir, data_paths)),
    )


def _content(path: str) -> bytes:
    """Return a file's content, or nothing if it is not a regular file that we can read."""
    with suppress(OSError):
        if os.path.isfile(path):
            return Path(path).read_bytes()
    return b""


def _text(path: str) -> str:
    return _content(path).decode(errors="replace")
