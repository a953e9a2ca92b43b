"""Commands about hosts, as the fabfile's tasks call them.

Each takes its arguments as typed and returns an exit code (provision/exit_codes.py); 1 means that a
host failed or a check found a problem.
"""

from __future__ import annotations

import signal
from collections.abc import Iterator
from contextlib import closing, contextmanager

from provision import provisioning
from provision.confirmation import confirm
from provision.connect.factory import connect
from provision.destroy import destroying
from provision.doctor import summary
from provision.doctor.examination import PROBLEM, examine
from provision.exit_codes import UsageError
from provision.host.plan import Options
from provision.inventory import units
from provision.inventory.model import Host, Inventory
from provision.inventory.units import Typed
from provision.logs import lines
from provision.named_inventory import open_inventory
from provision.output import print_answer, print_json, print_text
from provision.own_namespaces import NoNamespaces
from provision.report import Reporter, Tally, print_recap


def choose_hosts(inventory: Inventory, limit: Typed, option: str = "--limit") -> list[Host]:
    """Return the hosts named in `h1,h2`, in the inventory's order; all without a limit.

    Raises UsageError, which names the `option`.
    """
    if limit is None:
        return list(inventory.hosts)
    names = [name.strip() for name in limit.split(",") if name.strip()]
    if not names:
        raise UsageError(f"{option}: allowed is one host name or more, separated by commas")
    try:
        selected = {inventory.host(name) for name in names}
    except KeyError as error:
        raise UsageError(f"{option}: {error.args[0]}") from None
    return [host for host in inventory.hosts if host in selected]


def provision(
    inventory_path: Typed, limit: Typed, *, check: bool, diff: bool, as_json: bool
) -> int:
    inventory = open_inventory(inventory_path)
    hosts = choose_hosts(inventory, limit)
    names = [host.name for host in hosts]
    with Reporter(names, to_stderr=as_json, by_step=not (check or diff)) as reporter:
        options = Options(check=check, diff=diff)
        tallies = provisioning.provision(inventory, hosts, options, reporter)
    code = _conclude(reporter, tallies, as_json)
    if not (code or check or as_json) and reporter.console.is_terminal:
        print_text(f"next: fab {'start-job' if inventory.cluster.counting else 'status'}")
    return code


def destroy(inventory_path: Typed, limit: Typed, *, orphans: bool, yes: bool, as_json: bool) -> int:
    inventory = open_inventory(inventory_path)
    hosts = choose_hosts(inventory, limit)
    if orphans and limit is not None:
        raise UsageError("--orphans: hosts of --limit are in the inventory, and orphans are not")
    names = [] if orphans else [host.name for host in hosts]
    if not yes:
        targets = ", ".join(names) or "its orphans"
        confirm("destroy", f"Destroy {targets} of cluster {inventory.cluster.name}?")
    with Reporter(names, to_stderr=as_json) as reporter:
        if orphans:
            tallies = destroying.destroy_orphans(inventory, reporter)
        else:
            tallies = destroying.destroy(inventory, hosts, reporter)
    return _conclude(reporter, tallies, as_json)


def doctor(inventory_path: Typed, *, as_json: bool) -> int:
    try:
        inventory = open_inventory(inventory_path)
    except NoNamespaces:  # one finding among others
        inventory = open_inventory(inventory_path, reaches_hosts=False)
    findings = list(examine(inventory))
    answer = {"findings": [finding.as_dict() for finding in findings]}
    print_answer(answer, summary.lines(findings), as_json=as_json)
    return 1 if any(finding.level == PROBLEM for finding in findings) else 0


def logs(
    inventory_path: Typed,
    host_name: Typed,
    program: Typed,
    *,
    follow: bool,
    count: str,
    as_json: bool = False,
) -> int:
    inventory = open_inventory(inventory_path)
    if program is None and len(inventory.programs) == 1:
        program = inventory.programs[0].name
    if program is None or (host_name is None and len(inventory.hosts) > 1):
        raise UsageError("needed are --host and --process: fab logs --host h1 --process worker-0")
    line_count = units.count(0, 999_999).option("--lines", count)
    host = choose_hosts(inventory, host_name, "--host")[0]
    with connect(inventory, host) as connector:
        try:
            log = lines(connector, inventory, host, program, line_count, follow)
            with closing(log), _interrupt_reads():
                if as_json:
                    print_json({"lines": list(log)})
                    return 0
                for line in log:
                    print_text(line, fold=False)
        except KeyboardInterrupt:
            return 0  # Ctrl-C is the way to end `--follow`
    return 0


@contextmanager
def _interrupt_reads() -> Iterator[None]:
    """Interrupt reads every second, so that Ctrl-C works while the log is silent.

    Python sees a Ctrl-C that comes just before a read begins only when the read ends.
    """
    signal.signal(signal.SIGALRM, lambda *_: None)
    signal.setitimer(signal.ITIMER_REAL, 1, 1)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)


def _conclude(reporter: Reporter, tallies: dict[str, Tally], as_json: bool) -> int:
    reporter.recap(tallies)
    if as_json:
        print_recap(tallies, reporter.notes)
    return 1 if any(tally.failed for tally in tallies.values()) else 0
