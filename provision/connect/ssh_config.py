"""Resolve a host's SSH settings from the inventory, falling back to ssh_config."""

from __future__ import annotations

import os
import pwd
import shlex
import subprocess
from dataclasses import dataclass, replace
from functools import lru_cache
from pathlib import Path

from provision.inventory.schema import Host

SECONDS = 30
GLOBAL_KNOWN_HOSTS = (Path("/etc/ssh/ssh_known_hosts"), Path("/etc/ssh/ssh_known_hosts2"))


def config() -> str:
    """Return an ssh_config that includes the standard files and makes root the default user."""
    home = Path.home()
    return f'Include "{home}/.ssh/config"\nInclude /etc/ssh/ssh_config\nMatch all\nUser root\n'


def options(host: Host) -> list[str]:
    """Return the SSH options set in the inventory, which take precedence over ssh_config."""
    settings = {
        "Port": host.port,
        "User": host.user,
        "ProxyCommand": host.proxy_command,
        "IdentityFile": host.identity_file and file_option(host.identity_file),
        "IdentitiesOnly": "yes" if host.identity_file else "",
    }
    return [f"-o{key}={value}" for key, value in settings.items() if value]


def file_option(path: str | Path) -> str:
    """Format a path for an option that ssh splits at spaces and searches for % tokens."""
    text = str(Path(path).absolute()).replace("%", "%%")
    return f'"{text}"' if " " in text or "'" in text else text


def login_command(host: Host, known_hosts: Path, *flags: str) -> str:
    """Return an `ssh` command that a user can type in any directory to log in as faultline does.

    Raises ValueError if OpenSSH rejects the host's settings.
    """
    words = ["ssh", *flags]
    # ssh finds its configuration through the user database, whereas `config` follows $HOME.
    own = Path.home() / ".ssh/config"
    if own.is_file() and Path.home() != Path(pwd.getpwuid(os.getuid()).pw_dir):
        words += ["-F", str(own)]
    words += options(replace(host, user=target(host).user))
    words += [f"-oUserKnownHostsFile={file_option(known_hosts)}", "-oRemoteCommand=none"]
    return shlex.join([*words, host.ssh_address])


def revoked_keys(known_hosts: Path) -> str:
    """Return the @revoked entries from known_hosts, rewritten to match every host and port.

    Otherwise, ssh would reject a revoked key only for the host names and ports listed with it.
    """
    lines = [
        line.split(maxsplit=2)
        for path in (known_hosts, *GLOBAL_KNOWN_HOSTS)
        if path.is_file()
        for line in path.read_text("utf-8", errors="replace").splitlines()
    ]
    return "".join(f"@revoked * {words[2]}\n" for words in lines if words[0:1] == ["@revoked"])


@dataclass(frozen=True)
class Target:
    """The address and port of a host's sshd, and the login user."""

    address: str
    port: int
    user: str


@lru_cache(maxsize=256)
def target(host: Host) -> Target:
    """Resolve a host's SSH settings. Raises ValueError if OpenSSH rejects them."""
    # ForkAfterAuthentication requires a command, even though -G never runs it.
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
    resolved = dict(line.split(" ", 1) for line in done.stdout.splitlines() if " " in line)
    return Target(resolved["hostname"], int(resolved["port"]), resolved["user"])
