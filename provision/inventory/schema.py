"""The inventory schema: all tables and keys, with their valid values and defaults."""

from __future__ import annotations

from provision.inventory import fields

DEFAULT_DATA = "/var/lib/faultline"
#: The connection types that run hosts on this machine.
LOCAL = ("auto", "netns", "loopback")
#: How long to wait for programs to become ready, unless the inventory says otherwise.
READY_SECONDS = 60
NAME = r"[a-z][a-z0-9-]{0,11}"
NAME_ALLOWED = "1 to 12 lowercase letters, digits or hyphens, starting with a letter"

TABLES: dict[str, dict[str, fields.Field]] = {
    "cluster": {
        "name": fields.text(NAME, NAME_ALLOWED),
        "connection": fields.choice("auto", "netns", "loopback", "ssh", default="auto"),
        "python": fields.absolute_path(default=""),  # default: detected automatically
        "subnet": fields.network("198.18.0.0/24"),
        "known_hosts": fields.text(r".+", "a path", default="~/.ssh/known_hosts"),
        # The number of local hosts, as a shorthand for [[hosts]] tables.
        "hosts": fields.number(1, 253, default=None),
        # If false, run only user programs, without Redis, workers or drivers.
        "counting": fields.boolean(default=True),
        # The size of each host's disk image. By default, hosts use the machine's disk directly.
        "disk": fields.size(0, minimum=64 << 20),
        "ready_seconds": fields.number(1, 86400, default=READY_SECONDS),
    },
    "redis": {
        "port": fields.number(1, 65535, default=6379),
        "replication": fields.choice(
            "crdt",
            "single",
            "wait",
            "raft",
            default="crdt",
        ),
        "sentinel_port": fields.number(1, 65535, default=26379),
        "tls": fields.boolean(default=False),
        "server": fields.absolute_path(default=""),  # default: the system's Redis
        "raft_server": fields.absolute_path(default=""),
        "raft_module": fields.absolute_path(default=""),
        # Defaults to "aof" in wait mode and "checkpoint" otherwise. Raft mode always uses "log".
        "durability": fields.choice("none", "checkpoint", "aof", default=None),
        "checkpoint_seconds": fields.number(1, 86400, default="auto"),
        "aof_fsync": fields.choice("everysec", "always", default="everysec"),
        "max_memory": fields.size("auto", minimum=16 << 20),
        "compact_after": fields.number(0, 86400, default=30),
        "compact_bytes": fields.size(80 << 20, minimum=1 << 20),
    },
    "repair": {
        "interval_seconds": fields.number(0, 86400, default=5),
        "bytes_per_second": fields.size(8 << 20),
    },
    "workers": {
        "per_host": fields.number(1, 256, default=2),
        # Defaults to `per_host`.
        "max_per_host": fields.number(1, 256, default=None),
        "lease_seconds": fields.number(1, 3600, default=5),
        "max_deliveries": fields.number(1, 1000, default=10),
        # Defaults to a majority of the servers in wait mode, and to 1 otherwise.
        "write_quorum": fields.number(1, 64, default=None),
        "user": fields.text(
            r"([a-z_][a-z0-9_-]{0,31})?",
            "a user name (1 to 32 lowercase letters, digits, underscores or hyphens, starting with"
            " a letter or underscore)",
            default="",
        ),
    },
    "job": {
        "input": fields.text(r".*", 'a single glob such as "books/*.txt"', default=""),
        "tokenizer": fields.text(
            r"[a-z][a-z0-9_-]*", '"whitespace", "letters" or "tweets-csv"', "whitespace"
        ),
        "encoding_errors": fields.choice("strict", "replace", default="strict"),
        "split_size": fields.size("auto"),
        "top": fields.number(0, 1_000_000, default=10),
        "shared_files": fields.boolean(default=None),
        "adopt_after": fields.number(1, 86400, default=10),
        "credentials": fields.text(r".*", "a path", default=""),
    },
    "runs": {
        "folder": fields.text(r".+", "a path", default="runs"),
        "keep": fields.number(0, 1_000_000, default=50),
    },
}
HOST = {"name": fields.text(NAME, NAME_ALLOWED), "address": fields.address()}
# Namespaces are named fl-<cluster>-<host>, so a hyphen in a host name would be ambiguous.
NETNS_HOST = HOST | {
    "name": fields.text(
        r"[a-z][a-z0-9]{0,11}", "1 to 12 lowercase letters or digits, starting with a letter"
    )
}
SSH_ONLY = {
    "user": fields.text(
        r"[A-Za-z_][A-Za-z0-9_.-]{0,31}",
        "a login name (1 to 32 letters, digits, underscores, dots or hyphens, starting with a"
        " letter or underscore)",
        default="",
    ),
    "port": fields.number(1, 65535, default=0),
    "identity_file": fields.text(r".+", "a path", default=""),
    "proxy_command": fields.text(r".+", "a command line without line breaks", default=""),
    "ssh_address": fields.text(
        r"[A-Za-z0-9.:_-]+",
        "an IP address or host name (letters, digits, dots, colons, underscores and hyphens)",
        default="",
    ),
    "data": fields.absolute_path(default=DEFAULT_DATA),
}
SSH_HOST = HOST | SSH_ONLY
