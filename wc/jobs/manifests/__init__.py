"""Manifests, the durable lists of a job's splits. Runs on hosts."""
