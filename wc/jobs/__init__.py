"""Job specifications and on-disk job state, used by the controller and the hosts."""
