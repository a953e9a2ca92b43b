"""Inject and heal faults on a host. The controller side is in faultline/cluster/faults/.

engine.py records a fault and starts its timer before injecting it. Each of the other modules either
defines related `Fault` classes or wraps a tool such as iptables.
"""
