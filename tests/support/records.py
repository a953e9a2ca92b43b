"""Faults and runs in the form in which faultline records them."""

from faultline.cluster.faults.registry import KINDS
from faultline_migrations.runs import FORMAT


def fault_record(began, ended, kind="pause", **fields):
    """Return a fault on h1 as `fab faults` lists it. ``fields`` replace the defaults."""
    return {
        "id": f"{kind}-{began}",
        "fault": kind,
        "traits": list(KINDS[kind].traits),
        "host": "h1",
        "target": "node",
        "text": "paused",
        "began": began,
        "ended": ended,
        **fields,
    }


def run_facts(**facts):
    """Return the run.json of a complete job. ``facts`` replace the defaults."""
    return {
        "format": FORMAT,
        "name": "job",
        "kind": "job",
        "start": 0,
        "end": 60,
        "ended": True,
        "inputs": 1,
        "has_all_inputs": True,
        "missing": {},
        "figures": {"complete": True},
        "cluster": "lab",
        "hosts": {},
        "versions": {"faultline": "2"},
        **facts,
    }
