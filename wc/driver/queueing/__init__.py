"""Enqueue a host's splits, along with any splits adopted from unreachable hosts."""
