"""`fab power-cut` and `fab fill-disk`: host-wide faults that require a dedicated disk."""

from __future__ import annotations

import time
from dataclasses import replace
from random import Random
from typing import cast

from faultline.cluster.faults.fault_call import FaultCall
from faultline.cluster.faults.fault_results import EndedFault, Hit, PowerCut, StartedFault
from faultline.cluster.faults.injection import LastingInjection, begin, end
from faultline.cluster.faults.kind import HOST, FaultPlan, Kind
from faultline.cluster.faults.past_faults import describe_losses
from faultline.cluster.faults.targets import Target
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.result import Result
from provision.agent.dedicated_disk import ManageDisk
from provision.agent.faults import power
from provision.agent.faults.engine import EndFaults
from provision.agent.faults.full_disk import FillDisk
from provision.agent.history import summarize_losses
from provision.host.disk_image import refusal
from provision.inventory.schema import Inventory

#: The deadline for a power cut without --for, so that power returns even if the controller dies.
ONCE_SECONDS = 20.0


def _some_hosts(rng: Random, inventory: Inventory) -> str:
    names = [host.name for host in inventory.hosts]
    return f"--host {','.join(sorted(rng.sample(names, rng.randint(1, len(names)))))}"


FILL_DISK = Kind(
    "fill-disk", "slows", HOST, "fill-disk --off", lasts=True, refusal=refusal,
    drawn_as="fill-disk", draw=_some_hosts,
)  # fmt: skip
POWER_CUT = replace(
    FILL_DISK, name="power-cut", effect="stops", ends="power-on", loses_data=True,
    drawn_as="power-cut",
)  # fmt: skip


def fill_disk(request: FaultCall, *, off: bool) -> Result[StartedFault | EndedFault]:
    if off:
        if request.for_ is not None or request.random:
            raise UsageError("--off can only be combined with --host.")
        return end(request, FILL_DISK)
    return begin(request, FILL_DISK, lambda _: FaultPlan("out of disk space", FillDisk()))


def power_cut(request: FaultCall) -> Result[PowerCut]:
    with _PowerCut(request) as fault:
        lasts = request.for_ is not None
        if request.dry_run and not lasts:
            fault.say(f"{', '.join(t.label for t in fault.targets)}: would lose power and restart")
        elif (moment := fault.moment()) is not None:
            try:
                fault.cut(moment, lasts=lasts)
            except KeyboardInterrupt:
                fault.power_on(fault.targets)
                fault.sent.clear()
                raise
        return cast("Result[PowerCut]", fault.finish())


class _PowerCut(LastingInjection):
    """Cuts the power to the target hosts.

    All the hosts are frozen first, so that none of them can react when another one goes down.
    """

    def __init__(self, request: FaultCall) -> None:
        super().__init__(request, POWER_CUT)
        self._answer = cast("PowerCut", self.answer)
        self._answer["killed"], self._answer["shortened"] = [], {}

    def moment(self) -> float | None:
        """Pick a time for the power cut, late enough for every host to receive the request.

        When several hosts are targeted, their disks are checked first. Return None if a check
        fails.
        """
        if len(self.targets) == 1 or self.answer["dry_run"]:
            return 0.0
        asked = time.time()
        self.each(lambda one: self.hosts.call(one.host, ManageDisk(step="check")), self.targets)
        if self.errors:
            self.say("The power cut was cancelled. No host lost power.")
            return None
        return time.time() + 2 * (time.time() - asked) + 0.05

    def cut(self, moment: float, *, lasts: bool) -> None:
        plan = FaultPlan("without power", power.PowerCut(moment=moment))
        if lasts:
            self.begin(dict.fromkeys(self.targets, plan))
        else:
            self.begun = self.send({to: self.order(to, plan, ONCE_SECONDS) for to in self.targets})
        cuts = self.each(lambda one: self.hosts.call(one.host, power.FinishPowerCut()), self.begun)
        for target, losses in cuts.items():
            killed, shortened = losses["killed"], losses["shortened"]
            name = target.host.name
            self._answer["killed"] += [Hit(host=name, target=n, pid=p) for n, p in killed.items()]
            self._answer["shortened"][name] = shortened
            lost = describe_losses(summarize_losses(shortened))
            self.say(f"{name}: killed {', '.join(killed) or 'nothing'}; {lost}")
        self.power_on([target for target in self.begun if not lasts or target not in cuts])

    def power_on(self, targets: list[Target]) -> None:
        hosts = [target.host for target in targets]
        for name, ending in self.end_faults(hosts, EndFaults(ids=[self.shared_id])).items():
            if any(fault["fault"] == self.kind.name for fault in ending["left"]):
                self.say(
                    f"{name} is still off because of an earlier power cut. Run `fab power-on`."
                )
            else:
                self.say(f"{name}: power restored, programs starting")
        self.begun = {one: self.begun[one] for one in self.begun if one not in targets}
