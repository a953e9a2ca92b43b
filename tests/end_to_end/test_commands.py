"""Behaviour common to all commands: help, usage errors, exit codes and password handling."""

import json
import os
import re
import signal
import subprocess
from pathlib import Path

import pytest
from invoke.parser.parser import Parser

from faultline import program
from provision.host.redis_users import USERS
from tests.end_to_end.support import (
    answer_of,
    running_commands,
    shares_cluster,
    shares_one_host,
    start,
    until,
    write_texts,
)
from tests.support import forked
from tests.support.netns import CHECKOUT, FAB, FAB_SECONDS

pytestmark = pytest.mark.cluster


@shares_one_host
def test_every_command_has_an_example_in_its_help(capsys):
    listing = forked.run([str(FAB), "-l"], CHECKOUT, FAB_SECONDS).stdout
    names = re.findall(r"^  ([a-z][a-z-]*)  ", listing, re.MULTILINE)
    assert {"provision", "start-job", "top", "verify", "status", "logs", "doctor"} <= set(names)
    fab = program.Program(name="fab", binary="fab")
    fab.parser = Parser(program.commands().to_contexts())
    for name in names:
        fab.print_task_help(name)
        text = " ".join(capsys.readouterr().out.split())
        assert re.search(rf"Example: fab {name}\b", text), name
        assert re.search(r"--json Print [^.]*JSON", text), name


@shares_one_host
@pytest.mark.parametrize(
    ("arguments", "unbuffered"),
    [("-l", ""), ("top --help", "1"), ("runs", ""), ("runs", "1")],
    ids=["list, buffered", "help, unbuffered", "command, buffered", "command, unbuffered"],
)
def test_a_command_exits_quietly_if_its_output_pipe_is_closed(one_host, arguments, unbuffered):
    """In `fab ... | head`, the pipe is closed as soon as `head` has read enough."""
    reader, writer = os.pipe()
    os.close(reader)
    done = subprocess.run(
        [str(FAB), *arguments.split()],
        cwd=CHECKOUT,
        stdout=writer,
        stderr=subprocess.PIPE,
        env=os.environ
        | {"PYTHONUNBUFFERED": unbuffered, "FAULTLINE_INVENTORY": str(one_host.path)},
        text=True,
        check=False,
    )
    os.close(writer)
    assert (done.returncode, done.stderr) == (128 + signal.SIGPIPE, "")


@shares_one_host
def test_fab_doctor_finds_no_errors_on_a_healthy_cluster(one_host):
    findings = one_host.json("doctor")["findings"]
    assert {finding["level"] for finding in findings} <= {"ok", "warning"}
    assert "ok" in one_host.fab("doctor").stdout


@shares_cluster
def test_fab_logs_shows_the_last_lines_of_the_selected_log(cluster):
    shown = cluster.fab("logs", "--host", "h2", "--process", "supervisord", "--lines", "5").stdout
    assert len(shown.splitlines()) == 5
    until(lambda: "ready" in (cluster.folder("h2") / "log/worker-0.log").read_text())
    options = ("--host", "h2", "--process", "worker-0", "--lines", "10000")
    assert "h2/worker-0" in cluster.fab("logs", *options).stdout


@shares_cluster
@pytest.mark.parametrize(
    ("command", "message"),
    [
        ("verify --job unheard-of", "no job 'unheard-of'"),
        ("verify --without h9", "h1, h2, h3"),
        ("verify --without h1,h2,h3", "at least one"),
        ("top --job unheard-of", "no job 'unheard-of'"),
        ("top --limit ten", "got 'ten'"),
        ("count", "--words is missing"),
        ("count --words a --job unheard-of", "no job 'unheard-of' on this cluster"),
        ("status --every 0", "--every .*0"),
        ("logs --host h9 --process redis", '^--host: .*no host "h9"'),
        ("logs --host h1 --process worker-9", "worker-9"),
        ("connect --host h9", "h1, h2, h3"),
        ("start-job --input /x --write-quorum 4", "between 1 and 3"),
        ("start-job --update", "--name"),
        ("start-job --update --name unheard-of", "no job 'unheard-of'"),
        ("retract", "--input"),
        ("end-stream --job unheard-of", "no job 'unheard-of'"),
        ("delete-job", "--job, --older-than or --all-but"),
        ("delete-job --older-than 7x", "got '7x'"),
    ],
)
def test_a_usage_error_says_what_is_wrong(cluster, command, message):
    assert re.search(message, cluster.error(*command.split()))


@shares_one_host
@pytest.mark.parametrize(
    ("command", "kind"), [("verify --job unheard-of", "job"), ("top --limit ten", "usage")]
)
def test_an_error_is_printed_as_one_object_in_json_mode(one_host, command, kind):
    done = one_host.fab(*command.split(), "--json", code=2)
    error = json.loads(done.stdout)["error"]
    assert error["kind"] == kind
    assert error["message"] + "\n" == done.stderr


@shares_one_host
def test_commands_suggest_fab_provision_if_the_cluster_does_not_exist(one_host):
    new = one_host.edited_copy(lambda document: document["cluster"].update(name="unmade"))
    for command in ("start-job --input /etc/hostname", "top", "verify"):
        assert "fab provision" in new.error(*command.split())
    assert "fab provision" in new.call("status", code=1)["hosts"]["h1"]["error"]


@shares_cluster
def test_the_hosts_option_limits_a_command_to_the_given_hosts(cluster):
    assert list(cluster.json("-H", "h3", "provision", "--check")["hosts"]) == ["h3"]
    # An empty -H may come from an unset shell variable, so it must not select all hosts.
    assert "one or more host" in cluster.fab("provision", "--check", "-H", "", code=2).stderr


@shares_one_host
def test_redis_passwords_appear_only_in_the_secrets_directory(one_host, folder):
    root = one_host.folder("h1")
    secret_files = set((root / "etc/secrets").iterdir())
    assert {path.stat().st_mode & 0o777 for path in secret_files} == {0o600}
    passwords = [(root / "etc/secrets" / user).read_bytes().strip() for user in USERS]
    assert len(set(passwords)) == len(USERS)

    def assert_no_password_in(paths):
        for path in paths:
            content = contents(path)
            assert not any(password in content for password in passwords), path

    # Check every process while a job is running and `fab` is following it.
    with one_host.hold("h1", "before-commit") as held:
        process = start(one_host, "--input", write_texts(folder, a="a b"), "--json")
        held.wait()
        until(lambda: running_commands(one_host, "h1"))
        for directory in Path("/proc").glob("[0-9]*"):
            assert_no_password_in([directory / "cmdline", directory / "environ"])

    # Check the commands' output, the host's files and the repository.
    output = json.dumps([answer_of(process), one_host.call("status"), one_host.json("doctor")])
    assert not any(password.decode() in output for password in passwords)
    for name in ("etc", "jobs", "log", "redis", "run"):
        assert_no_password_in(set((root / name).rglob("*")) - secret_files)
    found = subprocess.run(
        ["git", "grep", "--untracked", "-F", "-l", "-f", "-"],
        input=b"\n".join([*passwords, b""]),
        cwd=CHECKOUT,
        capture_output=True,
        check=False,
    )
    assert (found.returncode, found.stdout, found.stderr) == (1, b"", b"")


def contents(path):
    """Read a file, or return b"" if it is not a regular file or has disappeared."""
    try:
        return b"" if path.is_fifo() else path.read_bytes()  # reading a pipe would block forever
    except OSError:
        return b""
