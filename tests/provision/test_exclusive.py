"""One run at a time for each cluster, by a socket's name that ends with the process."""

from __future__ import annotations

import socket
import threading

import pytest

from provision.exclusive import ProvisionError, cluster_lock
from tests.netns import unique_name


def test_a_second_run_is_refused() -> None:
    name = unique_name()
    refused = pytest.raises(ProvisionError, match=f"Another provision .* cluster {name}")
    with cluster_lock(name), refused, cluster_lock(name):
        pass
    # Expect another cluster, and the next run, not to be kept from anything
    with cluster_lock(name), cluster_lock(unique_name()):
        pass


def test_what_a_killed_run_leaves_for_a_moment_is_waited_for() -> None:
    # Given the name in the hands of somebody who lets go of it soon, as the child of a killed run
    name = unique_name()
    with socket.socket(socket.AF_UNIX) as holder:
        holder.bind(f"\0faultline/{name}")
        threading.Timer(0.05, holder.close).start()
        # If the next run begins; expect it not to be refused
        with cluster_lock(name):
            pass
