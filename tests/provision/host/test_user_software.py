"""Variables, templates, packages, extra settings and the user's own provisioning steps."""

import os
import subprocess
from operator import methodcaller

import pytest
from supervisor.options import UnhosedConfigParser

from faultline_common.reporting.exit_codes import CommandError
from provision.agent.facts import InspectPath
from provision.host import diffs, operations
from provision.host.facts import LIST_PACKAGES, Facts
from provision.host.installation.config_files import render
from provision.host.operations import Command, NoOp, PreconditionError, WriteFile
from provision.host.programs.project_files import is_private
from provision.host.redis_users import USERS
from provision.host.roles.user_programs_role import UserSoftware
from provision.host.secrets.secret_files import Key
from provision.host.site import Site
from provision.inventory.inventory_file import load, reject_shell_syntax
from tests.provision.support import provision
from tests.support.netns import netns_cluster

INVENTORY = """
[cluster]
name = "lab"
connection = "netns"
steps = "deploy.py:deploy"
[vars]
beat = 100
db = { password = "s3cr/t", port = 5432 }
[[hosts]]
name = "h1"
[[hosts]]
name = "h2"
vars = { beat = 500 }
[[programs]]
name = "app"
hosts = ["h2"]
command = "run app.conf"
templates = ["app.conf.j2"]
"""


def project(folder, template="", step="pass", inventory=INVENTORY):
    (folder / "app.conf.j2").write_text(template)
    (folder / "deploy.py").write_text(f"def deploy(host):\n    {step}\n")
    (folder / "inventory.toml").write_text(inventory)
    return load(folder / "inventory.toml")


def read(inventory):
    reject_shell_syntax(inventory)
    return UserSoftware(inventory, list(inventory.hosts))


def rendered(folder, template):
    (shipment,) = read(project(folder, template)).shipments.values()
    return shipment.files["app.conf"]


def test_a_template_sees_the_variables_and_the_hosts(tmp_path):
    (tmp_path / "app.conf").write_text("A file of the same name does not count.")
    template = (
        "\ufeff{{ beat }} {{ host.name }} {{ hosts[0].vars.beat }} {{ groups.app | length }}\r\n"
        "{% for other in hosts %}\r\n{{ other.address }}\r\n{% endfor %}\r\n{{ data }}\r\n"
    )
    expected = "500 h2 100 1\n198.18.0.1\n198.18.0.2\n/var/lib/faultline/lab/h2/programs/app\n"
    assert rendered(tmp_path, template).content.decode() == expected


@pytest.mark.parametrize(
    ("template", "message"),
    [
        ("a\n{{ beet }}", r"app.conf.j2, line 2, for h2: 'beet' is undefined. Define it in \[vars"),
        ("a\n\n{% if %}", "app.conf.j2, line 3"),
        ("{% include 'part' %}", "part, line 2, for h2: 'absent' is undefined"),
        ("{% include 'other' %}", "app.conf.j2, line 1.*other does not exist"),
        ("{% include '../part' %}", "outside the inventory's directory"),
        ("{{ 1 // 0 }}", "app.conf.j2, line 1.*by zero"),
    ],
)
def test_an_error_in_a_template_names_its_file_and_line(tmp_path, template, message):
    (tmp_path / "part").write_text("\n{{ absent }}")
    with pytest.raises(PreconditionError, match=message):
        rendered(tmp_path, template)


@pytest.mark.parametrize(
    ("template", "is_secret"),
    [
        ("{{ db.port }}", False),
        ("{{ db.password | reverse }}", True),
        ("{{ db.password[-3:] }}", True),
        ("{{ hosts[0].vars | tojson }}", True),
    ],
)
def test_a_template_is_secret_if_it_depends_on_a_secret(tmp_path, template, is_secret):
    assert is_private(rendered(tmp_path, template)) == is_secret


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        (b"port 1\n", b"port 2\n", "-port 1\n+port 2"),
        (b"requirepass old one\n", b"", "-requirepass (hidden)"),
        (b"", b'  "apiKey": "abc",\n', '+  "apiKey"(hidden)'),
        (b"", b"url=pg://me:abc@db/x\n", "+url=pg://hidden@db/x"),
        (b"x s3cr/t\n", b"", "(secret content not shown)"),
        (b"", b"-----BEGIN PRIVATE KEY-----\nabc\n", "(secret content not shown)"),
        (b"", b"tokens = [1]\nkeyspace = 1\n", "+tokens (hidden)\n+keyspace = 1"),
        (b"private", b"", "(secret content not shown)"),
        (b"", b"\0\1", "(2 bytes)"),
    ],
)
def test_a_diff_shows_text_but_no_secret(tmp_path, old, new, expected):
    inventory = project(tmp_path)
    (path := tmp_path / "old").write_bytes(old)
    path.chmod(0o600 if old == b"private" else 0o644)
    action = WriteFile("change", str(path), new)
    diff = diffs.of_action(inventory, inventory.hosts[0], methodcaller("run", tmp_path), action)
    assert diff.rstrip().endswith(expected)


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ("beat = 100", "hosts = 1", "cannot define 'hosts'"),
        ("run app.conf", "run {{ beat }}", "The variable beat only works in a template"),
        ('.j2"]', '"]', "templates must be a list of paths that end in .j2"),
        ("templates", 'packages = ["-y"]\ntemplates', "Debian package names"),
        ("templates", 'pip = ["./lib"]\ntemplates', "list its path in `files`"),
        ("templates", "supervisor.autorestart = false\ntemplates", "cannot set autorestart"),
        ("templates", 'supervisor.umask = "000"\ntemplates', "umask must be a mask"),
        ("[vars]", '[redis.settings]\nappendonly = "no"\n[vars]', "cannot set appendonly"),
        ("[vars]", '[redis.settings]\nhz = "10\\nsave 1"\n[vars]', "hz must be an integer"),
        ("deploy.py:deploy", "deploy.py:other", "There is no function other"),
    ],
)
def test_a_wrong_setting_is_refused(tmp_path, old, new, message):
    with pytest.raises(CommandError, match=message):
        read(project(tmp_path, inventory=INVENTORY.replace(old, new)))


def test_extra_settings_reach_redis_and_supervisord(tmp_path):
    settings = 'supervisor.startsecs = 5\n[redis.settings]\nloglevel = "verbose"\nhz = 20\n'
    inventory = project(tmp_path, inventory=INVENTORY + settings)
    site = Site(inventory, inventory.hosts[1], dict.fromkeys(USERS, Key.of(b"password")))
    values = site.template_values(Facts(), "/env")
    assert render("redis.conf", values).endswith(b"\nloglevel verbose\nhz 20\n")

    parser = UnhosedConfigParser()
    parser.read_string(render("programs.conf", values).decode())
    assert [parser.get(f"program:{name}", "startsecs") for name in ("app", "redis")] == ["5", "1"]


@pytest.mark.parametrize(
    ("step", "message"),
    [
        ('host.file("/etc/motd", content="")', "/etc/motd is outside the directory of h1"),
        ('host.directory("a/../../h2/a")', "lab/h2/a is outside the directory of h1"),
        ('host.command("true", creates="/opt/a")', "/opt/a is outside"),
        ('host.file("programs/app/a", content="")', "is managed by faultline"),
        ('host.command("true")', "either `creates` or `unless`"),
        ('host.restart("ap", when_changed=[])', 'Did you mean "app"'),
        ('host.file("a", source="absent")', "absent does not exist"),
        ('host.directory("a", mode="755")', "mode must be a number such as 0o644"),
        ('host.directory("a", mode=644)', "mode must be a number such as 0o644"),
        ('host.directory("a", owner="1000")', "must be names"),
        ('host.vars["absent"]', "KeyError: 'absent'"),
    ],
)
def test_a_wrong_step_is_refused_with_its_line(tmp_path, step, message):
    with pytest.raises(PreconditionError, match=f"deploy.py, line 2: .*{message}"):
        read(project(tmp_path, step=step))


def test_a_step_avoids_a_directory_in_which_others_could_plant_a_link(tmp_path):
    (tmp_path / "shared").mkdir()
    (tmp_path / "shared").chmod(0o775)
    with pytest.raises(OSError, match=r"Other users can write to .*shared"):
        InspectPath(path=f"{tmp_path}/shared/a", owner="", one_user=True).run(str(tmp_path))


def test_a_restart_after_a_command_is_always_planned_for_one_host_at_a_time(tmp_path):
    """A dry run cannot tell, because the condition may depend on a file that has yet to change."""
    step = 'host.restart("app", when_changed=[host.command("make", unless="make -q")])'
    assert read(project(tmp_path, step=step)).rolling_programs == {"app": False}


def test_packages_are_only_installed_on_a_machine_of_their_own():
    facts = Facts(package_manager="apt-get", packages=frozenset({"curl"}))
    (check,) = operations.debian_packages(facts, ["curl"], may_install=False)
    assert isinstance(check, NoOp)
    (install,) = operations.debian_packages(facts, ["curl", "etcd-server"], may_install=True)
    assert isinstance(install, Command)
    assert "--no-install-recommends etcd-server\n" in install.command
    with pytest.raises(PreconditionError, match="`apt-get install etcd-server`"):
        list(operations.debian_packages(facts, ["curl", "etcd-server"], may_install=False))


@pytest.mark.skipif(not os.path.exists("/var/lib/dpkg"), reason="This is not a Debian system.")
def test_a_virtual_package_counts_as_installed_but_a_removed_one_does_not(tmp_path):
    fields = "Version: 1\nArchitecture: all\nMaintainer: a\nDescription: a"
    (tmp_path / "status").write_text(
        f"Package: mawk\nStatus: install ok installed\nProvides: awk (= 1), nawk\n{fields}\n\n"
        f"Package: gone\nStatus: deinstall ok config-files\n{fields}\n"
    )
    environment = os.environ | {"DPKG_ADMINDIR": str(tmp_path)}
    output = subprocess.check_output(["sh", "-c", LIST_PACKAGES], env=environment, text=True)
    assert output.split() == ["mawk", "awk", "nawk"]


#: Exits unless its level is a number. Like Sentinel, it rewrites one of its files.
SERVER = """
import mmap, os, shutil, socket, sys, time
int(open("app.conf").read().split("=")[1])
mode = os.stat("appended").st_mode
open("appended", "a").write("x")
os.chmod("appended", mode)
with open("mapped", "r+b") as file, mmap.mmap(file.fileno(), 0) as counter:
    counter[0] += 1
open("new", "w").write("own")
shutil.copymode("replaced", "new")
shutil.move("new", "replaced")
server = socket.create_server((sys.argv[1], 7000))
time.sleep(1e6)
"""
DEPLOY = """
def deploy(host):
    host.directory("www", owner=host.user)
    page = host.file("www/a page", content=host.vars["title"], mode=0o644)
    host.command("echo ran >> runs", creates="runs")
    host.restart("web", when_changed=[page])
"""


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    folder = tmp_path_factory.mktemp("site")
    files = {"app.py": SERVER, "app.conf.j2": "level={{ level }}\n", "deploy.py": DEPLOY}
    for name, text in (
        files | {"appended": "", "replaced": "", "mapped": "0", "notes": "a\n"}
    ).items():
        (folder / name).write_text(text)
    app = {
        "name": "app",
        "command": "python3 app.py {address}",
        "ready": "tcp:7000",
        "templates": ["app.conf.j2"],
        "files": ["appended", "replaced", "mapped", "notes"],
        "environment": {"DSN": "opensesame"},
    }
    web = {"name": "web", "command": "sleep 1e6", "ready": "run:true"}
    variables = {"level": 1, "title": "Hello"}
    with netns_cluster(folder, hosts=2, vars=variables, programs=[app, web]) as cluster:
        settings = {"counting": False, "steps": "deploy.py:deploy", "ready_seconds": 30}
        cluster.edit(lambda document: document["cluster"].update(settings))
        assert "opensesame" not in provision(cluster, diff=True).output
        yield cluster


def restarts(cluster, **options):
    """Provision a cluster, and return the output and the programs that have new processes."""
    before = {host: cluster.programs(host) for host in ("h1", "h2")}
    output = provision(cluster, **options).output
    return output, [
        f"{host} {name}"
        for host, pids in before.items()
        for name, pid in cluster.programs(host).items()
        if pid != pids.get(name)
    ]


@pytest.mark.cluster
def test_roots_edits_are_repaired_and_the_programs_are_kept(site):
    assert provision(site).changed == 0
    work = site.folder("h1") / "programs/app"
    edits = "rm app.py; echo b >> notes; sed -i s/1/9/ app.conf"
    subprocess.run(["sh", "-ec", edits], cwd=work, check=True)

    output, restarted = restarts(site, check=True, diff=True)
    assert "-level=9\n+level=1\n" in output
    assert "Keeping the changes to appended, replaced and mapped on h1" in output
    assert (restarted, (work / "app.py").exists()) == ([], False)

    assert restarts(site)[1] == ["h1 app"]
    assert (work / "mapped").read_text() == "2"
    names = ("app.py", "notes", "app.conf", "appended", "replaced")
    assert [(work / name).read_text() for name in names] == [
        SERVER,
        "a\n",
        "level=1\n",
        "xx",
        "own",
    ]


@pytest.mark.cluster
def test_a_step_only_changes_what_differs_and_cannot_leave_a_local_host(site, tmp_path):
    page = site.folder("h2") / "www/a page"
    assert (page.read_text(), page.owner()) == ("Hello", site.inventory.worker_user)
    page.write_text("edited")
    assert restarts(site, limit=["h2"])[1] == ["h2 web"]
    assert (page.read_text(), (site.folder("h2") / "runs").read_text()) == ("Hello", "ran\n")

    (link := site.folder("h2") / "link").symlink_to(tmp_path)
    steps = site.path.with_name("deploy.py")
    steps.write_text(f"{DEPLOY}    host.file('link/escaped', content='')\n")
    try:
        assert "is outside the directory" in provision(site, limit=["h2"], failing=["h2"]).output
    finally:
        steps.write_text(DEPLOY)
        link.unlink()
    assert not os.listdir(tmp_path)


@pytest.mark.cluster
def test_a_bad_variable_never_reaches_the_second_host(site, monkeypatch):
    monkeypatch.setattr("provision.host.programs.readiness.GRACE_SECONDS_ALONE", 0)
    monkeypatch.setattr("provision.host.programs.readiness.EXITS_UNTIL_BROKEN", 2)
    monkeypatch.setattr("provision.host.programs.start_order.STALLED_SECONDS", 0)
    site.edit(lambda document: document["vars"].update(level="bad"))
    try:
        for _ in range(2):  # the second time, h1 has nothing left to change
            output, restarted = restarts(site, failing=["h1"])
            assert "h2 app" not in restarted
            assert "Could not bring up app: " in output  # web is healthy
    finally:
        site.edit(lambda document: document["vars"].update(level=2))
        _, restarted = restarts(site)
    assert restarted == ["h1 app", "h2 app"]
    assert (site.folder("h2") / "programs/app/app.conf").read_text() == "level=2\n"
