"""Test other systems from pytest: the session's cluster and its clients. Runs on the controller."""
