"""Set up a Redis cache with pyinfra. ansible_server.yml takes the same steps.

The hosts have no systemd, and Debian's init script sleeps for a second when it restarts Redis, so
this deploy calls start-stop-daemon directly.
"""

from pyinfra import host
from pyinfra.facts.server import Command
from pyinfra.operations import apt, files, server

DAEMON = "start-stop-daemon --pidfile /run/cache.pid"
START = (
    f"{DAEMON} --start --background --make-pidfile --chuid redis --chdir /var/lib/cache"
    " --exec /usr/bin/redis-server -- cache.conf"
    " && timeout 30 sh -c 'until redis-cli -p 7000 -e ping; do sleep 0.02; done'"
)

apt.packages(name="Install Redis", packages=["redis-server"])
files.directory(name="Create the directory", path="/var/lib/cache", user="redis", mode="750")
configuration = files.template(
    name="Write the configuration",
    src="cache.conf.j2",
    dest="/var/lib/cache/cache.conf",
    mode="644",
    create_remote_dir=False,
    maxmemory=host.data.maxmemory,
)

if host.get_fact(Command, f"{DAEMON} --status; echo $?") != "0":
    server.shell(name="Start the server", commands=START)
else:
    server.shell(
        name="Restart the server",
        commands=f"{DAEMON} --stop --retry 10 && {START}",
        _if=configuration.did_change,
        _serial=True,
    )
