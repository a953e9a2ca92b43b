"""`fab corrupt`: stop a program, damage one of its data files, and start it again."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from itertools import chain
from typing import cast

from faultline.cluster.faults.fault_call import FaultCall, parse_seed
from faultline.cluster.faults.fault_results import CorruptResult, DamagedFile
from faultline.cluster.faults.injection import Injection
from faultline.cluster.faults.kind import FaultPlan, Kind
from faultline.cluster.faults.past_faults import describe_damage
from faultline.cluster.faults.targets import Target, hosts_of
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.formats import format_not_ready
from faultline_common.reporting.result import Result
from provision.agent.faults.damage_file import DamageFile
from provision.agent.faults.engine import ActiveFault, ListFaults
from provision.agent.faults.program_faults import Stop
from provision.agent.programs.lifecycle import ALL_PROGRAMS
from provision.agent.traits import Trait
from provision.connect.agent import AgentError
from provision.connect.hosts import split_results
from provision.host.programs import readiness
from provision.inventory.schema import Host
from provision.stored_results.guard import COPY, EXPORT, Removal, causes, guarding, last_copies

CORRUPT = Kind(
    name="corrupt",
    traits=(Trait.DAMAGES_DATA, Trait.RESTARTS),
    has_button=False,
    drawn_as="corrupt",
    takes_seed=True,
)

#: The data directory of each of the word count's programs that has one.
WORD_COUNT_DIRECTORIES = {
    "redis": "redis",
    "sentinel": "sentinel",
    "driver": "jobs",
    "repair": "jobs",
}
#: If the agent dies halfway, a timer starts the program after this many seconds.
STOPPED_SECONDS = 60.0
#: How long to wait for the program afterward. It may never be ready again.
READY_SECONDS = 5.0

CorruptInjection = Injection[CorruptResult]


def corrupt(
    call: FaultCall, *, pattern: str | None, truncate: bool, force: bool
) -> Result[CorruptResult]:
    """Damage a data file of each selected program. It is not an error if one then fails to start.

    Refuse to risk the last copy of one of the word count's results, unless `force` is set.
    """
    if pattern == "":
        raise UsageError("--files cannot be empty. Leave it out to choose among all files.")

    # The same seed picks the target for --random, and the damage.
    seed = parse_seed(call.seed)
    call = call._replace(seed=seed if call.random else None)
    answer = CorruptResult(damaged=[], seed=seed, dry_run=call.dry_run)

    with Injection(call, CORRUPT, answer) as injection:
        requests = {
            target: DamageFile(
                directory=_directory(target), pattern=pattern or "*", seed=seed, truncate=truncate
            )
            for target in injection.targets
        }
        if call.dry_run:
            _show_dry_run(injection, requests, force=force)
        else:
            with _guarding_results(injection, force=force) as removal:
                damage = partial(_damage, injection, requests, removal)
                damaged = injection.for_each(damage, injection.targets)
            _report(injection, damaged)

        if answer["damaged"] or not injection.errors:
            injection.say(f"Use --seed {seed} to make the same change to the same files.")
        return injection.result()


def _directory(target: Target) -> str:
    """Return a program's data directory, relative to its host's, or raise UsageError."""
    if target.is_user_program:
        return f"programs/{target.name}"
    if target.name not in WORD_COUNT_DIRECTORIES:
        raise UsageError(
            f"{target.name} has no data files. Use --process redis for Redis's files, or --process"
            " driver for job files, archives and saved results."
        )
    return WORD_COUNT_DIRECTORIES[target.name]


def _may_hold_results(target: Target) -> bool:
    return target.inventory.cluster.counting and not target.is_user_program


def _find_last_copies(injection: CorruptInjection, *, dry_run: bool) -> Removal:
    """Find the results that only exist on the targets' hosts, since any of them may be hit."""
    damaged_hosts = hosts_of(injection.targets)
    others = [host for host in injection.hosts.inventory.redis_hosts if host not in damaged_hosts]
    remedy = COPY if others else EXPORT
    archives = any(target.name == "driver" for target in injection.targets)
    return last_copies(
        injection.hosts, damaged_hosts, others, remedy=remedy, archives=archives, dry_run=dry_run
    )


@contextmanager
def _guarding_results(injection: CorruptInjection, *, force: bool) -> Iterator[Removal]:
    """Run the block under the guard, if the targets belong to the word count."""
    if not _may_hold_results(injection.targets[0]):  # the targets are all of the same type
        yield Removal(risks=[], unreachable={})
        return

    with guarding(injection.hosts, force=force, warn=injection.say) as guard:
        removal = _find_last_copies(injection, dry_run=False)
        guard.check(removal.risks, "Nothing was damaged.")
        yield removal


def _show_dry_run(
    injection: CorruptInjection, requests: Mapping[Target, DamageFile], *, force: bool
) -> None:
    """Say what would happen to the files as they are now.

    A missing file is not an error, because a schedule is tried before its programs write anything.
    """

    def preview(target: Target) -> str:
        try:
            damage = injection.hosts.call(target.host, requests[target])
        except AgentError as error:
            if error.cause != "failed":
                raise
            return f"nothing could be damaged now. {error.reason}"
        return f"would have {describe_damage(damage)}"

    for target, text in injection.for_each(preview, injection.targets).items():
        injection.say(f"{target.label}: {text}")

    if _may_hold_results(injection.targets[0]):
        losses = causes(_find_last_copies(injection, dry_run=True).risks)
        if losses:
            injection.say(losses if force else f"{losses} This requires --force.")


def _damage(
    injection: CorruptInjection,
    requests: Mapping[Target, DamageFile],
    removal: Removal,
    target: Target,
) -> DamagedFile:
    if error := removal.unreachable.get(target.host.name):
        raise error  # the host may be back, but its results have not been checked

    plan = FaultPlan("stopped to damage a file", Stop(program=target.name))
    stop = injection.build_request(target, plan, STOPPED_SECONDS)
    stop.traits = [*stop.traits, Trait.KEEPS_DOWN]  # no other fault may start it in the meantime
    injection.sent_fault_ids.append(stop.id)

    request = requests[target]
    request.stop = stop
    damage = injection.hosts.call(target.host, request)
    entry = {"id": stop.id, "host": target.host.name, "target": target.name, **damage}
    return cast("DamagedFile", entry)


def _report(injection: CorruptInjection, damaged: Mapping[Target, DamagedFile]) -> None:
    """Say what was changed, and whether the programs are ready again."""
    injection.sent_fault_ids.clear()  # the hosts have started the programs again
    for target, entry in damaged.items():
        injection.answer["damaged"].append(entry)
        injection.say(f"{target.label}: {describe_damage(entry)}")

    # Do not wait for a program that another fault keeps from starting.
    program = injection.targets[0].name
    faults = _active_faults(injection, hosts_of(damaged))
    starting = []
    for target, entry in damaged.items():
        if stop := _fault_that_keeps_down(program, faults.get(target.host.name, [])):
            entry["not_ready"] = f"is kept stopped by another fault ({stop.id})"
            injection.say(
                f"{target.label}: {entry['not_ready']}. Run `fab heal --only {stop.id}` to start"
                " it with the damaged file."
            )
        else:
            starting.append(target)

    outcome = readiness.wait(
        injection.hosts, hosts_of(starting), READY_SECONDS, every=True, only=[program]
    )
    for target in starting:
        host_name = target.host.name
        if host_name in outcome.errors:
            injection.fail(target.label, outcome.errors[host_name])
        elif reason := outcome.reasons.get(host_name, {}).get(program):
            damaged[target]["not_ready"] = reason
            _explain_not_ready(injection, target, format_not_ready(reason))
        else:
            injection.say(f"{target.label}: restarted")


def _active_faults(
    injection: CorruptInjection, hosts: Iterable[Host]
) -> dict[str, list[ActiveFault]]:
    """Return the faults on those of the hosts that respond, by host name."""
    outcomes = injection.hosts.each(lambda host: injection.hosts.call(host, ListFaults()), hosts)
    faults, _ = split_results(outcomes)
    return faults


def _fault_that_keeps_down(program: str, faults: list[ActiveFault]) -> ActiveFault | None:
    return next((fault for fault in faults if fault.keeps_down in (program, ALL_PROGRAMS)), None)


def _explain_not_ready(injection: CorruptInjection, target: Target, reason: str) -> None:
    """Only blame the damage if no other fault can be the cause.

    That includes the faults on other hosts, because a program may need its peers to become ready.
    """
    faults = _active_faults(injection, target.inventory.hosts)
    suspects = {fault.id for fault in chain.from_iterable(faults.values()) if not fault.has_fired}
    if suspects:
        injection.say(f"{target.label}: not ready: {reason}")
        injection.say(
            f"The cause may be another fault ({', '.join(sorted(suspects))}) rather than the"
            " damage. Run `fab heal --all` and `fab wait-ready` to find out."
        )
    else:
        injection.say(f"{target.label}: not ready after the damage: {reason}")
        injection.say(_advice(target))


def _advice(target: Target) -> str:
    """Say how to bring back a program that does not start."""
    if not target.is_user_program:
        return "Run `fab status` to see whether it needs your help."
    return (
        "Healing does not undo the damage. To start again without the data, run"
        f" `fab restart --empty --process {target.name} {target.selecting_options}`."
    )
