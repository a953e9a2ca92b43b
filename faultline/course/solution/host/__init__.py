"""The programs that run a solution on the hosts: a driver for each Redis server, and the workers.

They run with the solution's packages, so they import only the standard library, redis-py,
lab_contract.py and the grader's sitecustomize.py. A driver also imports the protocol. The
solution's code only ever runs in their child processes, which are replaced whenever the job or the
code changes. All hosts are on one machine, and share the files that records.py describes.
"""
