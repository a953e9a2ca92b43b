"""Unmodified servers start from one inventory, under the same conditions on every kind of host."""

import json
import subprocess
from contextlib import contextmanager
from pathlib import Path

import pytest
import toml

from tests.end_to_end.test_without_root import CLONE, student  # noqa: F401
from tests.provision.support import run_only
from tests.support.environments import preinstall
from tests.support.netns import FAB, netns_cluster, poll, ssh_cluster, unique_name

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.needs("nginx", "apache2-bin", "dnsmasq-base"),
    pytest.mark.needs("openssh-client", "openssh-server"),
]

#: The servers use their standard ports, and log in the way that they would in a container.
PROGRAMS = toml.loads("""
[[programs]]
name = "nginx"
command = "nginx -p {data} -c nginx.conf -e /dev/stderr"
ready = "http:80/"

[[programs]]
name = "apache"
command = "apache2 -d {data} -f apache.conf -D FOREGROUND"
ready = "tcp:443"

[[programs]]
name = "dns"
command = "dnsmasq --keep-in-foreground --no-resolv --pid-file --log-facility=/dev/stdout"
ready = "tcp:53"

[[programs]]
name = "report"
init = "python3 report.py init"
command = "sh -c 'python3 report.py command && exec sleep 9999'"
ready = "run:sh -c 'python3 report.py ready && test -s command.json'"
""")["programs"]
NGINX = """
daemon off;
pid nginx.pid;
events { worker_connections 4096; }
http {
    access_log /dev/stdout;
    client_body_temp_path body;
    proxy_temp_path proxy;
    fastcgi_temp_path fastcgi;
    uwsgi_temp_path uwsgi;
    scgi_temp_path scgi;
    server { listen 80; return 200; }
}
"""
APACHE = """
LoadModule mpm_event_module /usr/lib/apache2/modules/mod_mpm_event.so
ServerName example
Listen 443
PidFile apache.pid
ErrorLog /proc/self/fd/2
"""
#: A script that tries what servers do, and saves the conditions under which it runs.
REPORT = """
import json, os, pwd, resource, socket, sys
for stream in ("stdin", "stdout", "stderr"):
    os.close(os.open(f"/dev/{stream}", os.O_RDWR))
with socket.socket(type=socket.SOCK_DGRAM) as server:
    server.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    server.bind(("", 123))
status = dict(line.split(":", 1) for line in open("/proc/self/status"))
soft_limit, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
conditions = {
    "is_root": os.getuid() == 0,
    "capabilities": int(status["CapPrm"], 16),
    "umask": status["Umask"].strip(),
    "has_enough_files": soft_limit == min(65536, hard_limit),
    "is_at_home": os.path.samefile(os.environ["HOME"], "."),
    "knows_its_name": os.environ["USER"] == pwd.getpwuid(os.getuid()).pw_name,
    "variables": sorted({"http_proxy", "SSH_CONNECTION", "MAIL"}.intersection(os.environ)),
}
with open(f"{sys.argv[1]}.new", "w") as file:
    json.dump(conditions, file)
os.rename(file.name, f"{sys.argv[1]}.json")
"""
FILES = {"nginx.conf": NGINX, "apache.conf": APACHE, "report.py": REPORT}
#: Settings of the user's login that the programs must not inherit.
LOGIN = "umask 077; ulimit -Sn 1024; export http_proxy=http://127.0.0.1:9 MAIL=/var/mail/me"
CAP_NET_BIND_SERVICE = 1 << 10


def write_files(folder):
    for name, text in FILES.items():
        (folder / name).write_text(text)


@contextmanager
def as_root(tmp_path, _request):
    write_files(tmp_path)
    with netns_cluster(tmp_path, hosts=1) as cluster:
        run_only(cluster, *PROGRAMS)
        preinstall(cluster.inventory)
        script = f"{LOGIN}; {FAB} provision --inventory {cluster.path}"
        subprocess.run(["bash", "-ec", script], check=True)
        yield cluster.folder("h1")


@contextmanager
def over_ssh(tmp_path, _request):
    write_files(tmp_path)
    with ssh_cluster(tmp_path, hosts=1) as cluster:
        keys = tmp_path / "login.pub"
        keys.write_text(f'command="{LOGIN}; eval \\"$SSH_ORIGINAL_COMMAND\\"" {keys.read_text()}')
        run_only(cluster, *PROGRAMS)
        cluster.fab("provision")
        yield cluster.folder("h1")


@contextmanager
def without_root(_tmp_path, request):
    user = request.getfixturevalue("student")
    name = unique_name()
    inventory = {"cluster": {"name": name, "counting": False, "hosts": 1}, "programs": PROGRAMS}
    write_files(user.home / CLONE)
    (user.home / CLONE / "servers.toml").write_text(toml.dumps(inventory))

    fab = "FAULTLINE_INVENTORY=servers.toml .venv/bin/fab"
    try:
        user.run(f"{LOGIN}; {fab} provision")
        (folder,) = user.home.glob(f".local/share/faultline/*/lib/faultline/{name}/h1")
        yield folder
    finally:
        user.run(f"{fab} destroy --yes")


@pytest.mark.parametrize(
    ("provisioned", "capabilities"),
    [(as_root, 0), (without_root, 0), (over_ssh, CAP_NET_BIND_SERVICE)],
)
def test_servers_start_under_the_same_conditions(provisioned, capabilities, tmp_path, request):
    port_setting = Path("/proc/sys/net/ipv4/ip_unprivileged_port_start")
    machines_setting = port_setting.read_text()
    expected = {
        "is_root": False,
        "capabilities": capabilities,
        "umask": "0022",
        "has_enough_files": True,
        "is_at_home": True,
        "knows_its_name": True,
        "variables": [],
    }

    with provisioned(tmp_path, request) as host:
        for step in ("init", "command", "ready"):
            assert json.loads((host / f"programs/report/{step}.json").read_text()) == expected

        for server, text in (("nginx", "GET / "), ("apache", "resuming"), ("dns", "started")):
            log = host / f"log/{server}.log"
            poll(lambda log=log, text=text: text in log.read_text())
        assert port_setting.read_text() == machines_setting
