"""Choose the targets of faults, and send the faults to their hosts. Runs on the controller.

Each fault command has a file in kinds/, and table.py lists them all. The host's agent
(provision/agent/faults/) injects the fault and heals it at the deadline, whatever happens here.
"""
