"""A host's wc.json, for tests that need a configuration but no Redis server."""

import json

from wc.host import config

SETTINGS = {
    "cluster": "lab",
    "host": "h1",
    "data": "/d",
    "jobs": "/d/jobs",
    "replicas": [{"host": "h1", "address": "10.0.0.1", "port": 6379}],
    "servers": [{"host": "h1", "address": "10.0.0.1", "port": 6379}],
    "origins": ["h1"],
    "secrets": {"worker": "/d/etc/secrets/worker"},
    "lease_seconds": 5,
    "max_deliveries": 10,
    "write_quorum": 1,
    "shared_files": True,
    "adopt_after_seconds": 10,
    "compact_after_seconds": 30,
    "compact_bytes": 1 << 28,
}


def load_config(folder, **changes):
    """Write SETTINGS with these changes to wc.json, and load it. A value of None omits the key."""
    path = folder / "wc.json"
    content = {key: value for key, value in (SETTINGS | changes).items() if value is not None}
    path.write_text(json.dumps(content))
    return config.load(path)
