"""The parts of RedisRaft's reply to `INFO raft` that faultline uses."""

from __future__ import annotations

import msgspec
import redis

from wc.backends.redis.server_info import Endpoint


class Peer(msgspec.Struct, frozen=True):
    """Another member of the cluster, as a node sees it."""

    id: int
    #: The state of the connection, such as "connected" or "connect_error".
    state: str
    is_voting: bool

    def describe(self) -> str:
        """Return the state that `fab status` shows."""
        return self.state.replace("_", " ") if self.is_voting else "catching up"


class NodeInfo(msgspec.Struct, frozen=True):
    """What a node reports about itself and its peers."""

    #: "uninitialized" until the node creates or joins a cluster, and "up" once it is a member.
    state: str
    is_leader: bool
    is_voting: bool
    term: int
    peers: dict[Endpoint, Peer]

    @classmethod
    def read(cls, node: redis.Redis) -> NodeInfo:
        """Ask a node for `INFO raft`. Every node responds, whether or not it is the leader."""
        reply = node.info("raft")

        # Each peer has a line of its own, such as `raft_node1:id=7,state=connected,addr=...`.
        peers = {}
        for row in reply.values():
            if isinstance(row, dict) and "addr" in row:
                peer = Peer(row["id"], row["state"], is_voting=row["voting"] == "yes")
                peers[row["addr"], row["port"]] = peer

        return cls(
            state=reply["raft_state"],
            is_leader=reply.get("raft_role") == "leader",
            is_voting=reply.get("raft_is_voting") == "yes",
            term=reply.get("raft_current_term", 0),
            peers=peers,
        )
