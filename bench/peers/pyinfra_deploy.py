"""Set up a faultline cluster with pyinfra, from the files that `fab provision` generated.

bench/suite/host_state.py describes the host data. ansible_playbook.yml takes the same steps.
"""

from pyinfra import host
from pyinfra.facts.files import File
from pyinfra.operations import files, server
from pyinfra.operations.util import any_changed

data = host.data

for user in data.users:
    server.user(
        name=f"Create the user {user}",
        user=user,
        system=True,
        home="/nonexistent",
        ensure_home=False,
        shell="/usr/sbin/nologin",
    )

# Paths contain the host's name. `host.loop` lets the hosts work through their lists in parallel.
for directory in host.loop(data.directories):
    files.directory(
        name="Create a directory",
        path=directory["path"],
        user=directory["owner"],
        group=directory["group"],
        mode=directory["mode"],
    )

if not host.get_fact(File, path=f"{data.virtualenv}/.complete"):
    bundle = f"{data.folder}/run/bundle.pyz"
    files.put(name="Upload the bundle", src=data.bundle, dest=bundle, create_remote_dir=False)
    server.shell(
        name="Install the Python environment",
        commands=f"{data.python} -I {bundle} {data.virtualenv} && rm {bundle}",
    )

files.link(
    name="Link to the Python environment",
    path=f"{data.folder}/env",
    target=data.virtualenv,
    create_remote_dir=False,
)

uploads = {}
for file in host.loop(data.files):
    uploads[file["path"]] = files.put(
        name="Upload a file",
        src=file["source"],
        dest=file["path"],
        user=file["owner"],
        group=file["group"],
        mode=file["mode"],
        create_remote_dir=False,
    )

if not host.get_fact(File, path=f"{data.folder}/run/supervisord.pid"):
    server.shell(
        name="Start supervisord",
        commands=f"{data.folder}/env/bin/supervisord -c {data.folder}/etc/supervisord.conf",
    )
    server.shell(name="Load the Redis functions", commands=data.load_functions)
else:
    # Stopping first means that no program restarts twice if programs.conf has also changed.
    server.shell(
        name="Stop the programs that read wc.json",
        commands=f"{data.supervisorctl} stop {data.config_readers}",
        _if=uploads[f"{data.folder}/etc/wc.json"].did_change,
    )
    server.shell(
        name="Update and start the programs",
        commands=f"{data.supervisorctl} update && {data.supervisorctl} start all",
        _if=any_changed(*uploads.values()),
    )

server.shell(
    name="Wait until the host can take a job",
    commands=data.await_ready,
    _if=any_changed(*uploads.values()),
)
