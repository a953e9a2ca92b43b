"""Make a node a voting member of a Raft cluster, creating the cluster if necessary."""

from __future__ import annotations

from typing import Any

import redis

from wc.backends.raft.raft_replica import open_replica
from wc.backends.redis.replica import error_message
from wc.host.config import Config, ConfigError


class Member:
    """This host's Raft node, which may not have joined the cluster yet."""

    def __init__(self, config: Config) -> None:
        names = [server.name for server in config.servers]
        if config.host not in names:
            raise ConfigError(f"Host {config.host} does not run a Raft node.")
        self.name, self._first = config.host, names[0]
        self.cluster = open_replica(config, "admin")
        self._own = self.cluster.nodes.client(self.name)
        self._others = [name for name in names if name != self.name]

    def missing(self) -> str:
        """Return the reason why this node cannot vote, or "" if it is a voting member."""
        try:
            return self._state()[1]
        except (redis.RedisError, OSError) as error:
            return error_message(error)

    def _state(self) -> tuple[str, str]:
        info: Any = self._own.info("raft")
        state: str = info["raft_state"]
        if state != "up":
            return state, f"{self.name} is {state}"
        voting = info["raft_is_voting"] == "yes"
        return state, "" if voting else f"{self.name} has joined and is catching up"

    def next_step(self) -> str:
        """Take the next step toward becoming a voting member.

        Return a status message, or an empty string once the node can vote.

        The first node creates the cluster, but only after it has reached every node and confirmed
        that no cluster exists yet. Without this check, it could create a second cluster after
        losing its disk.
        """
        try:
            state, missing = self._state()
            if state != "uninitialized":
                return missing
            states = {name: self._state_of(name) for name in self._others}
            if "up" in states.values():
                return self._join()
            if silent := [name for name, state in states.items() if state is None]:
                return (
                    f"waiting for {', '.join(silent)} to respond before creating a cluster, in"
                    " case one already exists"
                )
            if self.name != self._first:
                return f"{self._first} has not created the cluster yet"
            self._own.execute_command("RAFT.CLUSTER", "INIT")
            return f"{self.name} has created the cluster and is about to become its leader"
        except (redis.RedisError, OSError) as error:
            return error_message(error)

    def _join(self) -> str:
        """Join the Raft cluster.

        A node that has lost its disk may still be listed as a member, so any old entry for this
        node is removed first.
        """
        nodes = self.cluster.nodes
        nodes.find_leader(0)
        if (former := nodes.member_id(self.name, nodes.leader.info("raft"))) is not None:
            nodes.leader.execute_command("RAFT.NODE", "REMOVE", former)
        self._own.execute_command("RAFT.CLUSTER", "JOIN", nodes.leader_address)
        return f"{self.name} is joining the cluster"

    def _state_of(self, name: str) -> str | None:
        try:
            info: Any = self.cluster.nodes.client(name).info("raft")
            return str(info["raft_state"])
        except (redis.RedisError, OSError):
            return None
