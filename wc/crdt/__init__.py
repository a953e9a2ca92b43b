"""The reference model of the PN-counter (pn_counter.py), against which the tests check Redis.

The merge that really runs is the Lua function in wc/backends/lua/merge.lua. The other modules here
describe what a replica holds, and run on hosts.
"""
