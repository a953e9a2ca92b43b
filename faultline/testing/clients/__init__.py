"""`cluster.clients(function)`: a process in each host runs the function for the length of a block.

A process of its own has only its host's network, whatever threads, pools and C libraries do in it.
"""
