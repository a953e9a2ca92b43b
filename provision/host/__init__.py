"""A host's desired state, and the steps to reach it. Runs on the controller.

Start with site.py, the playbook. It gives a host its roles (roles/), whose steps compare the host's
facts (facts.py) with the desired state, mostly by calling operations.py and supervisord/. The
result is a list of actions, which plan.py performs and reports.
"""
