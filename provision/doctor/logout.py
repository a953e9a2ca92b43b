"""Warn if logging out would kill a cluster or the timers that heal its faults."""

from __future__ import annotations

import os
from collections.abc import Iterator

from provision import own_namespaces
from provision.agent.logout import CheckLogout, LogoutRisks, killed_by
from provision.connect import agent
from provision.connect.contract import Connector
from provision.host import server_commands
from provision.inventory.model import Inventory

UNKNOWN = "cannot tell whether processes survive a logout"
CHECK_LOGIND = "Check `systemctl status systemd-logind dbus`."
NO_SCOPE = (
    "systemd did not provide a separate scope. Set KillUserProcesses=no in"
    " /etc/systemd/logind.conf and restart systemd-logind."
)


def on_this_machine(inventory: Inventory) -> Iterator[tuple[str, str]]:
    """Yield a warning and its fix if a logout would kill the local hosts."""
    is_rootless = own_namespaces.is_only_user()
    try:
        hosts = [CheckLogout().run(inventory.folder(host)) for host in inventory.hosts]
        loses_holder = is_rootless and killed_by(1)
    except OSError as error:
        yield f"{UNKNOWN}: {error}", CHECK_LOGIND
        return
    if user := hosts[0]["user"]:
        fix = _user_remedy(hosts[0]) if is_rootless or os.geteuid() else NO_SCOPE
        yield f"the cluster will be killed when {user} logs out", fix
    elif loses_holder:
        holder = (own_namespaces.folder() / "holder").read_text().strip()
        yield (
            "your clusters will be killed with the login session that started the first one",
            f"Run `kill -KILL {holder}` to stop them all, and `fab provision` to restart each.",
        )
    elif pids := " ".join(str(host["supervisord"]) for host in hosts if host["supervisord"]):
        yield (
            "the cluster will be killed with the login session that started it",
            f"Run `fab exec 'kill {pids}'` to stop it, and `fab provision` to restart it.",
        )


def on_ssh_host(inventory: Inventory, connector: Connector) -> Iterator[tuple[str, str]]:
    """Yield a warning and its fix if the end of an SSH session would kill a fault's timer."""
    folder, python = inventory.folder(connector.host), server_commands.python(inventory)
    try:
        risks = agent.call(connector, folder, CheckLogout(), python=python)
    except agent.AgentError as error:
        yield f"{UNKNOWN}: {error.reason}", CHECK_LOGIND
        return
    if risks["user"]:
        yield "faults may not expire, because their timers die with the SSH session", NO_SCOPE


def _user_remedy(risks: LogoutRisks) -> str:
    if risks["lingers"]:
        return f"{NO_SCOPE} On Debian and Ubuntu, a user's scopes require dbus-user-session."
    return f"Run `sudo loginctl enable-linger {risks['user']}`, and then `fab doctor` again."
