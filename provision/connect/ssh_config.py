"""Resolve a host's SSH settings from the inventory, falling back to ssh_config."""

from __future__ import annotations

import glob
import os
import pwd
import re
import shlex
import subprocess
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import lru_cache
from pathlib import Path

from provision.inventory.schema import Host

SECONDS = 30


def config() -> str:
    """Return an ssh_config that includes the standard files and makes root the default user."""
    # ssh uses the first value that it finds, so our defaults come after the included files.
    lines = [
        f"Include {_include_pattern(Path.home() / '.ssh/config')}",
        "Include /etc/ssh/ssh_config",
        "Match all",
        "User root",
    ]
    if _is_home_overridden():
        # ssh ignores $HOME when it expands "~", so also give the full path to the file in $HOME.
        known_hosts = file_option(Path.home() / ".ssh/known_hosts")
        lines.append(f"UserKnownHostsFile {known_hosts} ~/.ssh/known_hosts ~/.ssh/known_hosts2")
    return "".join(f"{line}\n" for line in lines)


def _is_home_overridden() -> bool:
    """Return True if $HOME, which faultline follows, is not where ssh looks for its files."""
    try:
        return Path.home() != Path(pwd.getpwuid(os.getuid()).pw_dir)
    except KeyError:  # ssh refuses to run for an unknown user, and says so
        return False


def _include_pattern(path: Path) -> str:
    """Return an argument for Include that matches only `path`."""
    pattern = glob.escape(str(path)).replace("\\", "\\\\")
    # Only newer versions of OpenSSH expand % and ${ here. These patterns work with all versions.
    return quoted(pattern.replace("%", "[%%]").replace("$", "[$]"))


def options(host: Host) -> list[str]:
    """Return the SSH options set in the inventory, which take precedence over ssh_config."""
    settings = {
        "Port": host.port,
        "User": host.user,
        "ProxyCommand": host.proxy_command,
        "IdentityFile": file_option(host.identity_file) if host.identity_file else "",
        "IdentitiesOnly": "yes" if host.identity_file else "",
    }
    return [f"-o{key}={value}" for key, value in settings.items() if value]


def quoted(word: str) -> str:
    """Quote one argument of an SSH option, if ssh would otherwise split or unescape it."""
    if not re.search(r"""[\s'"\\]""", word):
        return word
    escaped = word.replace("\\", "\\\\").replace('"', '\\"')
    return f'"{escaped}"'


def file_option(path: str | Path) -> str:
    """Format a path for an option that ssh splits at spaces and searches for % tokens."""
    return quoted(str(Path(path).absolute()).replace("%", "%%"))


def login_command(host: Host, known_hosts: Path | None, *flags: str) -> str:
    """Return an `ssh` command that a user can type in any directory to log in as faultline does.

    Raises ValueError if OpenSSH rejects the host's settings.
    """
    words = ["ssh", *flags]

    # ssh ignores $HOME, so if that has been changed, we must name the files in it.
    user_config = Path.home() / ".ssh/config"
    if _is_home_overridden() and user_config.is_file():
        words += ["-F", str(user_config)]

    # Always name the user, because faultline's default (root) is not ssh's.
    host_with_user = replace(host, user=target(host).user)
    words += options(host_with_user)

    if known_hosts or _is_home_overridden():
        paths = key_files(host, known_hosts).user
        files = " ".join(file_option(path) for path in paths)
        words.append(f"-oUserKnownHostsFile={files or 'none'}")
    return shlex.join([*words, "-oRemoteCommand=none", host.ssh_address])


@dataclass(frozen=True)
class KeyFiles:
    """The files in which ssh looks up a host's key. They need not exist."""

    #: The user's files. ssh adds the keys that the user accepts to the first one.
    user: tuple[Path, ...]
    system: tuple[Path, ...]

    @property
    def all(self) -> tuple[Path, ...]:
        return self.user + self.system


def key_files(host: Host, known_hosts: Path | None) -> KeyFiles:
    """Return a host's known_hosts files. The inventory's file replaces the user's files.

    Raises ValueError if OpenSSH rejects the host's settings.
    """
    settings = resolve(host)
    system = _paths(settings["globalknownhostsfile"])
    if known_hosts:
        return KeyFiles((known_hosts,), system)
    return KeyFiles(_paths(settings["userknownhostsfile"]), system)


def _paths(setting: str) -> tuple[Path, ...]:
    """Split a list of files from `ssh -G`, which does not quote paths that contain spaces."""
    if setting == "none":
        return ()
    return tuple(Path(os.path.expanduser(path)) for path in re.split(r" (?=[/~])", setting))


def revoked_keys(files: Iterable[Path]) -> list[str]:
    """Return the keys that are marked as @revoked in known_hosts files, for whichever host."""
    lines: list[str] = []
    for path in files:
        with suppress(OSError):  # ssh also skips the files that it cannot read
            lines += path.read_text("utf-8", errors="replace").splitlines()
    entries = (re.match(r"\s*@revoked\s+\S+\s+(.+)", line) for line in lines)
    return [entry[1] for entry in entries if entry]


@dataclass(frozen=True)
class Target:
    """The address and port of a host's sshd, and the login user."""

    address: str
    port: int
    user: str


def target(host: Host) -> Target:
    """Return where and as whom to log in. Raises ValueError if OpenSSH rejects the settings."""
    settings = resolve(host)
    return Target(settings["hostname"], int(settings["port"]), settings["user"])


@lru_cache(maxsize=256)
def resolve(host: Host) -> dict[str, str]:
    """Return a host's SSH settings by lowercase name. Raises ValueError if OpenSSH rejects them."""
    # `ssh -G` prints the settings instead of connecting. It never runs the command, but insists on
    # one if the user has set ForkAfterAuthentication.
    words = [*options(host), "-oRemoteCommand=none", "--", host.ssh_address, "true"]
    done = subprocess.run(
        ["ssh", "-G", "-F", "/dev/stdin", *words],
        input=config(),
        capture_output=True,
        text=True,
        errors="surrogateescape",
        check=False,
        timeout=SECONDS,
    )
    if done.returncode != 0:
        raise ValueError(f"`ssh -G {host.ssh_address}` failed: {done.stderr.strip()}")
    return dict(line.split(" ", 1) for line in done.stdout.splitlines() if " " in line)
