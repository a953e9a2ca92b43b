"""Made-up snapshots of a cluster with three hosts."""

import base64
import zlib
from dataclasses import replace

from faultline.cluster.observe.cluster_status import compose
from faultline.cluster.observe.snapshots import Snapshot
from provision.agent.faults.engine import ActiveFault
from provision.inventory.inventory_file import load
from tests.cluster.jobs.test_job_state import answer, origin
from tests.support.netns import CHECKOUT
from wc.crdt import bitmap

INVENTORY = load(CHECKOUT / "inventory.toml")
WITHOUT_ROOT = replace(INVENTORY, cluster=replace(INVENTORY.cluster, connection="loopback"))
WITH_FIREWALL = replace(INVENTORY, cluster=replace(INVENTORY.cluster, connection="netns"))
HOSTS = ("h1", "h2", "h3")


def packed(splits):
    return base64.b64encode(zlib.compress(bitmap.bits_up_to(splits))).decode()


def snapshot(splits, *, earlier=None, retracted=0, digest=None, **fields):
    """Return the snapshot of a host whose replica has the first ``splits`` of 100 splits."""
    digest = digest or f"{splits} less {retracted}"
    state = answer(published=False, ended=False, digest=digest, created=1.0, stats={})
    state.job.origins = {"h1": origin(100, splits, digest=digest, retracted=retracted)}
    state.job.dots = {"h1": packed(splits)}
    if retracted:
        state.job.dots["h1/retracted"] = packed(retracted)
    if earlier is not None:
        state.job.earlier_dots = {"h1": packed(earlier)}
    return Snapshot(state=state, **fields)


def process(name, state="RUNNING", **keys):
    usage = {"cpu": None, "cpu_seconds": 1.0, "memory": 38_000_000}
    details = {"paused": False, "pid": 7, "uptime": "0:01:00", "restarts": 0, "detail": ""}
    return {"name": name, "state": state} | details | usage | keys


def active_fault(target, text="slowed", **fields):
    defaults = {"id": f"fault-{target}", "fault": "slow", "traits": [], "seconds_left": 51.0}
    defaults |= {"has_fired": False, "stale": False, "keeps_down": ""}
    defaults |= {"ports": [], "resets": [], "blocks": []}
    return ActiveFault(target=target, text=text, **defaults | fields)


def status_of(*snapshots, inventory=INVENTORY):
    return compose(inventory, dict(zip(HOSTS, snapshots, strict=True)))
