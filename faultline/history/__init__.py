"""Record histories of operations, and check them for answers that no correct system would give.

Nothing here knows a cluster, so it runs anywhere: on the controller, or in a client on a host.
"""
