"""The PN-counter CRDT and the types that describe a replica's state.

pn_counter.py is a reference model that the tests compare with Redis. The production merge is
implemented in wc/crdt/lua/merge.lua. The other modules in this package run on hosts.
"""
