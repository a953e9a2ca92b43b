"""The inventory for the pyinfra deploys. $HOSTS_JSON names the file that describes the hosts."""

import json
import os
from pathlib import Path


def _hosts():
    inventory = json.loads(Path(os.environ["HOSTS_JSON"]).read_text())
    for name, state in inventory["all"]["hosts"].items():
        connection = {
            "ssh_hostname": state["address"],
            "ssh_user": "root",
            "ssh_key": state["login_key"],
            "ssh_known_hosts_file": state["known_hosts"],
            "ssh_strict_host_key_checking": "yes",
        }
        yield name, state | connection


cluster = list(_hosts())
