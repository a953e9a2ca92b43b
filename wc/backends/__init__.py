"""A cluster's access to Redis, which adds queues, published counts and failover to wc/crdt/.

Each call makes one or a few round trips to a single replica, and is safe to retry. It raises
Unavailable if the replica does not respond, or the subclass Rejected if it returns an error. The
server-side functions are in lua/.
"""
