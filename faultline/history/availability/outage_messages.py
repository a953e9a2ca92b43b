"""The wording of the availability check's findings. Nothing here affects a verdict."""

from __future__ import annotations

import math
from bisect import bisect_right
from collections.abc import Sequence

from faultline.history.availability.measured_run import MeasuredRun
from faultline.history.availability.outages import Client, Outage
from faultline.history.availability.periods import Period
from faultline.history.availability.requirement import HEAL
from faultline.history.evidence import During
from faultline.history.operation import OK, by_begin
from faultline.history.phrases import format_clients, quote_errors
from faultline.history.spans import Span

NO_FAULT = "no fault was active while the clients ran"


def restarts_were_left_out(reason: str) -> str:
    return f"the restarts were not fully tested: {reason}"


def no_outage(run: MeasuredRun) -> str:
    if run.quorum.spare:
        who = f"a majority of {format_clients(run.quorum.hosts)}"
    else:
        who = format_clients([client.name for client in run.clients])
    since = "was healed" if run.requirement.after == HEAL else "started"
    return f"{who} had no outage longer than {run.requirement.within:g} s after any fault {since}"


def outage(run: MeasuredRun, outages: Sequence[Outage]) -> str:
    if not run.quorum.is_majority:
        return _outages(run, outages)
    hosts = run.quorum.hosts
    available = hosts - {outage.host for outage in outages}
    return (
        f"{_outages(run, outages)}; {len(available)} of the hosts with clients"
        f" ({format_clients(hosts)}) stayed available, but a majority is {len(hosts) // 2 + 1}"
    )


def outage_was_interrupted(run: MeasuredRun, outages: Sequence[Outage]) -> str:
    return f"{outage(run, outages)} (a later fault may have delayed the recovery)"


def majority_is_unknown(run: MeasuredRun, outages: Sequence[Outage]) -> str:
    unobserved = format_clients(run.quorum.servers - run.quorum.hosts)
    return f"the majority depends on {unobserved}, where no client ran; {_outages(run, outages)}"


def only_reads_succeeded(run: MeasuredRun, outages: Sequence[Outage]) -> str:
    return f"not counting reads, {outage(run, outages)}"


def stopped_before_heal(fault: During) -> str:
    return f"the clients stopped before the last fault was healed ({fault.text})"


def stopped_too_early(run: MeasuredRun, client: Client, period: Period) -> str:
    return f"{client.name} stopped too early to test {_period(run, period)}"


def next_fault_came_first(run: MeasuredRun, client: Client, period: Period) -> str:
    return f"the next fault came before {client.name} recovered from {_period(run, period)}"


def waited_for_the_heal(run: MeasuredRun, client: Client, period: Period) -> str:
    return f"{client.name} only recovered after {_period(run, period)} was healed"


def gap(run: MeasuredRun, client: Client, period: Period, span: Span) -> str:
    """Say why a long time without success proves nothing."""
    fault = _period(run, period)
    never_succeeded_again = client.next_success(span.began) == math.inf
    if never_succeeded_again and client.operations[-1].result == OK:
        return stopped_too_early(run, client, period)
    if never_succeeded_again:
        return f"{client.name} stopped during an outage, too early to test {fault}"

    when = f"{_times(run, span.began, span.ended)}, after {fault}"
    if _touches_a_stall(client, span):
        return f"{client.name} may have been paused or killed during its outage {when}"
    if _overlaps_an_outage(run, client, span):
        return f"{client.name} had an outage that spans several faults, {when}"
    return f"{client.name} was not trying during its outage {when}"


def _touches_a_stall(client: Client, span: Span) -> bool:
    """Return True if a stall overlaps ``span``, even if they only share an end point."""
    return any(stall.began <= span.ended and span.began <= stall.ended for stall in client.stalls)


def _overlaps_an_outage(run: MeasuredRun, client: Client, span: Span) -> bool:
    outages = (outage for outage in run.outages if outage.client is client)
    return any(outage.began < span.ended and span.began < outage.ended for outage in outages)


def _outages(run: MeasuredRun, outages: Sequence[Outage]) -> str:
    """Describe the outage that decided the verdict, and name the other clients that had one."""
    deciding = run.quorum.deciding_outage(outages)
    others = {outage.client.name for outage in outages} - {deciding.client.name}
    if not others:
        return _outage(run, deciding)
    return f"{_outage(run, deciding)} ({format_clients(others)} also exceeded the limit)"


def _outage(run: MeasuredRun, outage: Outage) -> str:
    client = outage.client
    operation = f"`{client.kind}`" if client.kind else "operation"
    duration = f"{outage.ended - outage.began:.2f} s"
    ended_with_a_success = client.next_success(outage.began) == outage.ended
    if not ended_with_a_success:
        duration = f"at least {duration}"
    return (
        f"{client.name} had no successful {operation} for {duration}"
        f" ({_times(run, outage.began, outage.ended)}, limit {client.within:g} s)"
        f" after {_period(run, _likely_cause(run, outage))}{quote_errors(outage.attempts)}"
    )


def _likely_cause(run: MeasuredRun, outage: Outage) -> Period:
    """Return the period that began closest to the start of an outage.

    This can be slightly later, because a fault also stops the requests that are already running.
    """
    latest_start = outage.began + outage.client.longest_rest
    candidates = run.periods[: bisect_right(run.periods, latest_start, key=by_begin)]
    return min(candidates, key=lambda period: abs(period.began - outage.began))


def _period(run: MeasuredRun, period: Period) -> str:
    zero = run.recorded.start
    if period.after == HEAL:
        return f"the heal at {period.began - zero:.1f} s ({period.fault.text})"
    return f"the fault at {period.fault.began - zero:.1f} s ({period.fault.text})"


def _times(run: MeasuredRun, began: float, ended: float) -> str:
    zero = run.recorded.start
    return f"from {began - zero:.3f} to {ended - zero:.3f} s"
