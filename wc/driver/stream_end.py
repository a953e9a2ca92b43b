"""The early end of a stream, which all origins agree on before any of them cuts its manifest.

Behind a partition, an adopter sends another origin's splits by the same schedule, and may be ahead
of it. A manifest that ended before such a split would leave counts that belong to no input. So each
driver first stops sending, and marks that on its replica. Once all have, an origin's manifest ends
with the last split that any of them has sent.
"""

from __future__ import annotations

from wc.backends.redis.replica import Replica
from wc.backends.replica_set import ReplicaSet
from wc.driver.stream_outbox import StreamOutbox
from wc.jobs.manifest import Manifest
from wc.jobs.spec import JobSpec


def final_manifest(
    replicas: ReplicaSet, own: Replica, spec: JobSpec, outbox: StreamOutbox
) -> Manifest | None:
    """Stop the own outbox, and return the manifest that it ends with; None while another origin may
    still send. The caller has closed the outboxes that it adopted. Raises Unavailable."""
    if outbox.manifest.revision:  # it was cut before
        return outbox.manifest
    if spec.stream and spec.stream.watch:  # only the origin knows what has arrived
        return outbox.truncate_manifest()
    outbox.injector.end()
    own.job(spec.name).note_stopped()
    statuses = replicas.ask_all(lambda replica: replica.job(spec.name).status(spec.origins))
    if any(status.published for status in statuses.values()):  # all of it was counted already
        return outbox.manifest
    stopped = {
        name
        for name, status in statuses.items()
        if name in spec.origins and (status.stats.get("stopped") or status.origins[name].revision)
    }
    if sending := ", ".join(sorted(set(spec.origins) - stopped)):
        outbox.injector.blocked_reason = f"the stream ends once it sees that {sending} stopped too"
        return None
    return outbox.truncate_manifest(max(s.origins[own.name].high for s in statuses.values()))
