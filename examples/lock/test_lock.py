"""The unfenced test fails, because a paused lock holder overwrites the next holder's work."""

import time
from contextlib import suppress

import pytest
import redis

UNFENCED = "return redis.call('set', KEYS[1], ARGV[1])"
FENCED = f"if redis.call('get', KEYS[2]) == ARGV[2] then {UNFENCED} end"  # rejects old tokens


@pytest.mark.parametrize("write", [UNFENCED, FENCED], ids=["unfenced", "fenced"])
def test_no_update_is_lost(faultline_cluster, write):
    def client(history, host):
        db = redis.Redis(host.addresses["h1"], decode_responses=True)
        for value in history.values():
            # Releasing an expired lock raises LockError, but by then the damage is done.
            with suppress(redis.exceptions.LockError), db.lock("lock", timeout=1):
                token = db.incr("token")  # each holder gets a higher fencing token
                with history.add("list", value) as add:
                    items = db.get("list") or ""
                    if value == "h2-0":
                        history.pause(3)  # the lock expires, and h3 acquires it
                    if not db.eval(write, 2, "list", "token", f"{items} {value}", token):
                        add.fail("the token is out of date")
        with history.read_all("list") as read:
            read.value = db.get("list").split()

    with faultline_cluster.clients(client, hosts=["h2", "h3"], rate=10) as history:
        time.sleep(2)
    assert history.judge()
