"""Plan TLS for the whole cluster, before any host is changed.

Two hosts can only communicate if both use plaintext, or if both trust the same certificate
authority. Provisioning therefore refuses to switch only some of the hosts.
"""

from __future__ import annotations

from collections.abc import Callable, Collection

from provision.host.actions import PreconditionError
from provision.host.secrets.files import Identity
from provision.host.secrets.survey import BRING_BACK, Survey
from provision.inventory.model import Host

PLAINTEXT_NOTE = "Redis traffic is not encrypted. Set tls = true under [redis]."


def plan(
    survey: Survey, hosts: Collection[Host], note: Callable[[str], None]
) -> dict[Host, Identity]:
    """Return the keys and certificates for each of `hosts`, or {} if TLS is off.

    Raises PreconditionError if provisioning `hosts` would cut them off from the other hosts.
    """
    wanted = survey.inventory.redis.tls
    provisioned = [host for host, facts in survey.facts.items() if facts.config.get("servers")]

    def require_together(change: str, outdated: list[Host]) -> None:
        if excluded := [host.name for host in outdated if host not in hosts]:
            raise PreconditionError(
                f"Cannot {change} without {', '.join(excluded)}, because the hosts would be unable"
                " to communicate. Run `fab provision` without --limit."
            )
        if not (outdated and survey.unreachable):
            return
        names = ", ".join(survey.unreachable)
        if outdated == provisioned:
            raise PreconditionError(f"Cannot reach {names} to {change} on all hosts. {BRING_BACK}")
        # An earlier run has already switched some hosts, so it is better to continue.
        note(f"Cannot reach {names} to {change}. Run `fab provision` again when all hosts are up.")

    switching = [host for host in provisioned if ("tls" in survey.facts[host].config) != wanted]
    require_together(f"turn TLS {'on' if wanted else 'off'}", switching)
    for host, facts in survey.facts.items():
        # The files may be up to date while the programs still run with the previous settings.
        if host not in hosts and facts.pending and facts.host_certificate:
            note(
                f"Provisioning of {host.name} was interrupted, so its TLS settings may be out of"
                " date. Run `fab provision` without --limit."
            )
    if not wanted:
        if survey.inventory.cluster.connection == "ssh":
            note(PLAINTEXT_NOTE)
        return {}
    for host in hosts:
        if problems := survey.facts[host].server_problems:
            raise PreconditionError(f"{host.name}: {' '.join(problems)}")

    from provision.host.secrets.authority import Authority  # noqa: PLC0415 - slow to import

    authority = Authority(survey)
    foreign = [host for host in provisioned if authority.is_foreign(host)]
    require_together("replace the certificate authority", foreign)
    return {host: authority.identity(host) for host in hosts}
