"""`fab inject`: run a fault that the user has declared under [[faults]] in the inventory."""

from __future__ import annotations

from typing import cast

from faultline.cluster.faults.end_early import end
from faultline.cluster.faults.fault_call import FaultCall, parse_seed
from faultline.cluster.faults.fault_results import Affected, EndedFault, InjectResult
from faultline.cluster.faults.injection import Injection, TimedInjection
from faultline.cluster.faults.kind import FaultPlan, Kind
from faultline.cluster.faults.targets import Target
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.result import Result
from provision.agent.faults.custom_fault import CustomFault
from provision.agent.traits import Trait
from provision.host.programs import program_commands
from provision.inventory.fault_tables import NEVER, UNTIL_HEALED, FaultTable
from provision.inventory.fields import nearest
from provision.inventory.inventory_file import reject_shell_syntax
from provision.inventory.schema import Inventory

#: Stands for all of the user's faults where the inventory is not at hand, as in a scenario's step.
#: Any of them may restart its program.
INJECT = Kind(
    name="inject", traits=(Trait.CUSTOM, Trait.RESTARTS), ends="inject --off", has_button=False
)


def kind_of(fault: FaultTable) -> Kind:
    """Describe one of the user's faults in the same way as a built-in one."""
    traits = [Trait.CUSTOM]
    if fault.stop != NEVER:
        traits.append(Trait.RESTARTS)
    if fault.stop == UNTIL_HEALED:
        traits.append(Trait.KEEPS_DOWN)
    if fault.may_exit:
        traits.append(Trait.MAY_EXIT)

    command = f"{INJECT.name} {fault.name}"
    return Kind(
        name=fault.name,
        traits=tuple(traits),
        typed_as=command,
        process=fault.program,
        ends=f"{command} --off" if fault.heal else "",
        lasts=bool(fault.heal),
        drawn_as=fault.name,
        takes_seed=fault.uses_seed,
        max_active=fault.max_active,
    )


def inject(call: FaultCall, name: str | None, *, off: bool) -> Result[InjectResult | EndedFault]:
    """Inject the fault called `name` on the selected hosts, or heal it early with `off`."""
    fault = _find(call.inventory, name)
    _validate_options(call, fault, off=off)
    kind = kind_of(fault)
    call = call._replace(process=fault.program)
    if off:
        return end(call, kind)

    reject_shell_syntax(call.inventory)  # a fault can be edited without provisioning again

    # The same seed picks the target for --random, and is passed to the commands.
    seed = parse_seed(call.seed)
    call = call._replace(seed=seed if call.random else None)
    if fault.heal:
        result = _inject_until_deadline(call, kind, fault, seed)
    else:
        result = _inject_one_off(call, kind, fault, seed)

    if fault.uses_seed:
        result.answer["seed"] = seed
    return result


def _find(inventory: Inventory, name: str | None) -> FaultTable:
    """Look up one of the user's faults. Raises UsageError if there is no such fault."""
    faults = {fault.name: fault for fault in inventory.faults}
    if name in faults:
        return faults[name]

    hint = nearest(name or "", faults) if faults else "Declare it in a [[faults]] table."
    if not name:
        raise UsageError(f"Specify the name of a fault. {hint}")
    raise UsageError(
        f"There is no fault {name!r} in {inventory.path}. {hint} Built-in faults have their own"
        " commands, such as `fab pause`."
    )


def _validate_options(call: FaultCall, fault: FaultTable, *, off: bool) -> None:
    has_duration = call.for_ is not None
    if not fault.heal and (has_duration or off):
        option = "--off" if off else "--for"
        raise UsageError(
            f"{option} cannot be used with {fault.name}, which is a one-off because it has no heal"
            " command."
        )
    if off and (has_duration or call.random or call.seed is not None):
        raise UsageError("--off can only be combined with --host.")


def _inject_until_deadline(
    call: FaultCall, kind: Kind, fault: FaultTable, seed: int
) -> Result[InjectResult]:
    with TimedInjection(call, kind) as injection:
        injection.start({target: _plan(target, fault, seed) for target in injection.targets})
        result = cast("Result[InjectResult]", injection.finish())

    result.answer["affected"] = []  # the result is otherwise that of any timed fault
    return result


def _inject_one_off(
    call: FaultCall, kind: Kind, fault: FaultTable, seed: int
) -> Result[InjectResult]:
    answer = InjectResult(faults=[], affected=[], dry_run=call.dry_run)
    with Injection(call, kind, answer) as injection:
        requests = {
            target: injection.build_request(target, _plan(target, fault, seed), seconds=0.0)
            for target in injection.targets
        }
        if call.dry_run:
            for target, request in requests.items():
                injection.say(f"{target.label}: would be {request.text}")
            return injection.result()

        for target in injection.send(requests):
            request = requests[target]
            entry = Affected(
                id=request.id, traits=request.traits, host=target.host.name, target=target.name
            )
            answer["affected"].append(entry)
            injection.say(f"{target.label}: {request.text}")
        return injection.result()


def _plan(target: Target, fault: FaultTable, seed: int) -> FaultPlan:
    commands = program_commands.of_fault(target.inventory, target.host, fault, seed)
    custom_fault = CustomFault(
        name=fault.name,
        program=fault.program,
        check_command=commands.check,
        inject_command=commands.inject,
        heal_command=commands.heal,
        files=commands.files,
        seconds=fault.timeout_seconds,
        stops_program=fault.stop != NEVER,
        keeps_down=fault.stop == UNTIL_HEALED,
    )

    text = f"hit by '{fault.name}'"
    if fault.uses_seed:
        text += f" with seed {seed}"
    return FaultPlan(text, custom_fault)
