"""Manifests, which durably record a job's splits on each host."""
