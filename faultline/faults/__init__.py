"""Choose the targets of faults, and send the faults to their hosts. Runs on the controller.

The kinds of faults are defined in kinds/, and listed in table.py. The host's agent
(provision/agent/faults/) injects the fault and heals it at the deadline, whatever happens here.
"""
