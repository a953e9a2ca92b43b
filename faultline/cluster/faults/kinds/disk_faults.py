"""`fab power-cut`, `fill-disk` and `stall-disk`: host-wide faults that require a dedicated disk."""

from __future__ import annotations

import time
from typing import cast

from faultline.cluster.faults.end_early import end
from faultline.cluster.faults.fault_call import FaultCall
from faultline.cluster.faults.fault_results import EndedFault, Hit, PowerCut, StartedFault
from faultline.cluster.faults.injection import TimedInjection, inject_timed
from faultline.cluster.faults.kind import HOST, FaultPlan, Kind
from faultline.cluster.faults.past_faults import describe_losses
from faultline.cluster.faults.targets import Target, hosts_of
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.result import Result
from provision.agent.dedicated_disk import ManageDisk
from provision.agent.faults import power
from provision.agent.faults.engine import EndFaults
from provision.agent.faults.full_disk import FillDisk
from provision.agent.faults.stall_disk import StallDisk
from provision.agent.history import summarize_losses
from provision.agent.traits import Trait
from provision.host.installation.disk_image import refusal

#: The deadline for a power cut without --for, so that power returns even if the controller dies.
BRIEF_CUT_SECONDS = 20.0
#: A Unix time that has passed, which tells a host to cut its power without waiting.
IMMEDIATELY = 0.0
#: Extra time for a request to reach every host before a simultaneous power cut, in seconds.
DELIVERY_MARGIN_SECONDS = 0.05


FILL_DISK = Kind(
    name="fill-disk",
    traits=(Trait.FILLS_DISK,),
    program=HOST,
    ends="fill-disk --off",
    lasts=True,
    refusal=refusal,
    drawn_as="fill-disk",
)
STALL_DISK = Kind(
    name="stall-disk",
    traits=(Trait.STALLS_DISK,),
    program=HOST,
    ends="stall-disk --off",
    lasts=True,
    refusal=refusal,
    drawn_as="stall-disk",
)
POWER_CUT = Kind(
    name="power-cut",
    traits=(Trait.KILLS, Trait.RESTARTS, Trait.POWERS_OFF),
    program=HOST,
    ends="power-on",
    lasts=True,
    refusal=refusal,
    drawn_as="power-cut",
)


def fill_disk(call: FaultCall, *, off: bool) -> Result[StartedFault | EndedFault]:
    """Fill the selected hosts' disks until --for expires, or free the space again with `off`."""
    return _switch(call, FILL_DISK, FaultPlan("out of disk space", FillDisk()), off=off)


def stall_disk(call: FaultCall, *, off: bool) -> Result[StartedFault | EndedFault]:
    """Make writes to the selected hosts' disks wait until --for expires, or end that with `off`."""
    return _switch(call, STALL_DISK, FaultPlan("stalled on disk writes", StallDisk()), off=off)


def _switch(
    call: FaultCall, kind: Kind, plan: FaultPlan, *, off: bool
) -> Result[StartedFault | EndedFault]:
    if off:
        if call.for_ is not None or call.random:
            raise UsageError("--off can only be combined with --host.")
        return end(call, kind)
    return inject_timed(call, kind, lambda _target: plan)


def power_cut(call: FaultCall) -> Result[PowerCut]:
    """Cut the power to the selected hosts, and restore it at once unless --for is given."""
    with _PowerCutInjection(call) as injection:
        if call.dry_run and not injection.stays_off:
            host_names = ", ".join(target.label for target in injection.targets)
            injection.say(f"{host_names}: would lose power and restart")
        else:
            injection.run()
        return cast("Result[PowerCut]", injection.finish())


class _PowerCutInjection(TimedInjection):
    """Cuts the power to the target hosts.

    All the hosts are frozen first, so that none of them can react when another one goes down.
    """

    def __init__(self, call: FaultCall) -> None:
        super().__init__(call, POWER_CUT)
        self.stays_off = call.for_ is not None

        # The result is that of any timed fault, plus what the hosts lost.
        self._power_cut_answer = cast("PowerCut", self.answer)
        self._power_cut_answer["killed"] = []
        self._power_cut_answer["shortened"] = {}

    def run(self) -> None:
        """Carry out the power cut. After Ctrl-C, restore the power to every host."""
        moment = self._choose_moment()
        if moment is None:
            self.say("The power cut was cancelled. No host lost power.")
            return

        try:
            self._freeze_hosts(moment)
            self._complete_cut()
        except KeyboardInterrupt:
            self._restore_power(self.targets)
            self.sent_fault_ids.clear()  # there is nothing left for the user to heal
            raise

    def _choose_moment(self) -> float | None:
        """Return the Unix time at which to cut the power, or None if the cut must be cancelled.

        Several hosts need a moment that is late enough for all of them to receive the request.
        Their disks are checked first, and the cut is cancelled if a check fails.
        """
        if len(self.targets) == 1 or self.dry_run:
            return IMMEDIATELY

        check_disk = ManageDisk(step="check")
        started_at = time.time()
        self.for_each(lambda target: self.hosts.call(target.host, check_disk), self.targets)
        if self.errors:
            return None

        # The next request should take about as long as this one did. Allow twice that time.
        request_seconds = time.time() - started_at
        return time.time() + 2 * request_seconds + DELIVERY_MARGIN_SECONDS

    def _freeze_hosts(self, moment: float) -> None:
        """Tell every host to freeze its programs at the Unix time `moment`."""
        plan = FaultPlan("without power", power.PowerCut(moment=moment))
        if self.stays_off:
            self.start(dict.fromkeys(self.targets, plan))
            return

        # A brief cut is over when the command returns, so it is not reported as an active fault.
        requests = {
            target: self.build_request(target, plan, BRIEF_CUT_SECONDS) for target in self.targets
        }
        self.active = self.send(requests)

    def _complete_cut(self) -> None:
        """Have the frozen hosts kill their programs and discard their unsynced writes."""
        losses_by_target = self.for_each(
            lambda target: self.hosts.call(target.host, power.FinishPowerCut()), self.active
        )
        for target, losses in losses_by_target.items():
            self._report_losses(target.host.name, losses)

        if self.stays_off:
            # The hosts stay off until the deadline, except for those where the cut has failed.
            # They would otherwise be left frozen.
            failed_targets = [target for target in self.active if target not in losses_by_target]
            self._restore_power(failed_targets)
        else:
            self._restore_power(list(self.active))

    def _report_losses(self, host_name: str, losses: power.Losses) -> None:
        """Report the processes that a host's power cut killed and the files that it truncated."""
        for process_name, pid in losses.killed.items():
            hit = Hit(host=host_name, target=process_name, pid=pid)
            self._power_cut_answer["killed"].append(hit)
        self._power_cut_answer["shortened"][host_name] = losses.shortened

        killed_names = ", ".join(losses.killed) or "nothing"
        lost_data = describe_losses(summarize_losses(losses.shortened))
        self.say(f"{host_name}: killed {killed_names}; {lost_data}")

    def _restore_power(self, targets: list[Target]) -> None:
        """End this power cut on the targets' hosts."""
        endings = self.end_faults(hosts_of(targets), EndFaults(ids=[self.shared_id]))
        for host_name, ending in endings.items():
            if any(Trait.POWERS_OFF in fault.traits for fault in ending.left):
                self.say(
                    f"{host_name} is still off because of an earlier power cut. Run `fab power-on`."
                )
            else:
                self.say(f"{host_name}: power restored, programs starting")

        for target in targets:
            self.active.pop(target, None)
