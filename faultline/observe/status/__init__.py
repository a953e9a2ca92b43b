"""Combine the hosts' snapshots into the cluster's status. Runs on the controller."""
