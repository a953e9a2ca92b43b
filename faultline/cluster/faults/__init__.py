"""Select fault targets and send the faults to their hosts. Runs on the controller.

Each kind of fault is a `Kind` in kinds/, where registry.py finds it. Its command picks the targets
(targets.py) and sends each target's host a request (injection.py). The agent on the host
(provision/agent/faults/) injects the fault and heals it at the deadline, even if the controller
dies. To heal a fault before then, see heal.py and end_early.py.
"""
