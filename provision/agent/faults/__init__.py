"""Inject and heal faults. Runs on hosts; faultline/faults/ is the controller's side.

engine.py records a fault and starts its timer before anything breaks. The other modules each have
the `Fault` classes for one subject, or drive one tool, such as iptables.
"""
