"""Keep track of which hosts have each finished job's result. This code runs on the controller.

- host_reports.py asks the hosts what they hold.
- guard.py stops a command from deleting results by accident.
- distribution.py brings new and restarted hosts up to date during provisioning.

The hosts' side is in wc/transfer/.
"""
