"""Remove this host from the etcd cluster, or add it again. Its own etcd is stopped meanwhile.

Usage: python3 member.py remove|add PEER,PEER
"""

import itertools
import json
import os
import shutil
import subprocess
import sys
import time
from urllib.request import urlopen

PEER_URL = os.environ["ETCD_INITIAL_ADVERTISE_PEER_URLS"]
CLIENT_URL = os.environ["ETCD_ADVERTISE_CLIENT_URLS"]


def ask(peer, action, **request):
    url = f"http://{peer}/v3/cluster/member/{action}"
    with urlopen(url, json.dumps(request).encode(), timeout=1) as response:
        return json.load(response)


def remove(peer):
    for member in ask(peer, "list")["members"]:
        if PEER_URL in member["peerURLs"]:
            ask(peer, "remove", ID=member["ID"])
    shutil.rmtree(os.environ["ETCD_DATA_DIR"], ignore_errors=True)


def add(peer):
    remove(peer)  # an earlier attempt to remove or add this host may have stopped halfway
    ask(peer, "add", peerURLs=[PEER_URL])

    # A new member needs an extra flag, and exits if it cannot reach its peers. Run it here until it
    # has joined, so that faultline can then start it as usual.
    etcd = subprocess.Popen(["etcd", "--initial-cluster-state", "existing"])
    try:
        while not is_healthy():
            if etcd.poll() is not None:
                raise OSError("etcd exited before it had joined")
            time.sleep(0.1)
    finally:
        etcd.kill()
        etcd.wait()


def is_healthy():
    try:
        with urlopen(f"{CLIENT_URL}/health", timeout=1):
            return True
    except OSError:
        return False


# etcd refuses changes during a partition, and for 5 s after it. Keep trying until the time limit.
change = {"remove": remove, "add": add}[sys.argv[1]]
for peer in itertools.cycle(sys.argv[2].split(",")):
    try:
        change(peer)
        break
    except OSError as error:
        print(f"{peer}: {error}", flush=True)
        time.sleep(0.2)
