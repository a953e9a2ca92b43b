"""Job specifications and on-disk job state, used by both hosts and the controller."""
