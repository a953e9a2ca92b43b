"""Select fault targets and send the faults to their hosts. Runs on the controller.

Each kind of fault is defined in kinds/ and registered in registry.py. The agent on the host
(provision/agent/faults/) injects the fault and heals it at the deadline, even if the controller
dies.
"""
