"""Follow the documentation as a new user would: run the quickstart, then every example in order."""

import os
import pwd
import re
import signal
import subprocess
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from provision.host import namespaces
from tests.docs.blocks import matches, shell_blocks
from tests.support.fab_server import forking_fab
from tests.support.netns import CHECKOUT, netns_cluster, poll

#: The pages whose examples are run, in order. The last page's examples destroy the cluster.
PAGES = ("tutorials/count-your-files.md", "how-to/jobs.md", "tutorials/break-the-cluster.md")
SECONDS = 600


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """An unprovisioned cluster with short timeouts, so that lost work is taken over quickly."""
    tables = {"job": {"adopt_after": 3}, "workers": {"lease_seconds": 2}}
    with netns_cluster(tmp_path_factory.mktemp("guide"), **tables) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def public():
    """A directory that the workers can read, with a stand-in for the Bible in kjv/."""
    with TemporaryDirectory(prefix="faultline-", dir="/var/tmp") as name:
        Path(name).chmod(0o755)
        Path(name, "kjv").mkdir()
        for number in range(4):  # 0.4 MB, with more than 1,000 distinct words
            lines = (f"the of word{(number + 1) * i % 9973} and the so on" for i in range(3_500))
            Path(name, f"kjv/{number}.txt").write_text("\n".join(lines))
        yield Path(name)


def test_the_output_comparison_ignores_only_numbers_and_omitted_text():
    expected = "job big: started\n...\ndone, 42 splits in 1.5 s (2 MB/s)\n"
    assert matches("job big: started\ndone, 7 splits in 9 min (31.0 kB/s)", expected)
    assert matches("job big: started\ndone, 7 splits in 1 min 03 s (31.0 kB/s)", expected)
    assert not matches("job big: started done, 7 parts in 9 min (31.0 kB/s)", expected)
    assert not matches("done, 7 splits in 9 min (31.0 kB/s) job big: started", expected)
    assert matches("h1: why", "h1: ...")


@pytest.mark.parametrize(
    "pages",
    [
        ["docs/tutorials/break-the-cluster.md"],
        ["docs/tutorials/quickstart.md", "docs/tutorials/break-the-cluster.md"],
    ],
)
def test_each_example_names_the_sample_job_that_was_started_last(pages):
    """Sample jobs are numbered per cluster, and `matches` cannot tell their numbers apart."""
    started = 0
    for page in pages:
        for block in shell_blocks(page, (CHECKOUT / page).read_text()):
            for line in f"{block.script}\n{block.output}".splitlines():
                command = line.partition("#")[0].strip()
                if command == "fab destroy --yes":
                    started = 0
                started += bool(re.fullmatch(r"fab start-job( --repair \w+)?", command))
                assert set(re.findall(r"sample-(\d+)", line)) <= {str(started)}, block.location


@pytest.mark.cluster
def test_the_quickstart_can_be_interrupted_and_run_again(cluster, public):
    def start():
        return subprocess.Popen(
            [CHECKOUT / "scripts/quickstart", public / "kjv"],
            env={**os.environ, "FAULTLINE_INVENTORY": str(cluster.path)},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
        )

    # Interrupt the script twice: with SIGTERM during provisioning, then with Ctrl-C during the job.
    for message, send, number in (
        ("Creating three hosts", os.kill, signal.SIGTERM),
        ("Counting", os.killpg, signal.SIGINT),
    ):
        with start() as run:
            assert any(message in line for line in run.stdout), f"{message!r} was never printed"
            poll(cluster.folder("h1").exists)
            send(run.pid, number)
            assert run.wait() == 128 + number
            survivors = subprocess.run(["pgrep", "-s", str(run.pid)], check=False)
            assert survivors.returncode == 1

    with start() as run:
        printed = run.communicate()[0]
    assert run.returncode == 0, printed
    assert "matches an independent recount" in printed


def examples(cluster, public):
    """Return the blocks of all pages, adapted to the test's cluster and directories."""
    replacements = {
        "/var/tmp/": f"{public}/",  # must come first, because `public` is in /var/tmp itself
        "/var/lib/faultline-corpora/kjv": f"{public}/kjv",
        "/var/lib/faultline/lab": f"/var/lib/faultline/{cluster.name}",
        "fl-lab": f"fl-{cluster.name}",
        "cluster lab": f"cluster {cluster.name}",
    }
    blocks = []
    for page in PAGES:
        text = (CHECKOUT / "docs" / page).read_text()
        for old, new in replacements.items():
            text = text.replace(old, new)
        blocks += shell_blocks(page, text)
    return blocks


def run_block(block, environment):
    """Run a block in a new shell and return its output. Every command must succeed."""
    done = subprocess.run(
        ["bash", "-e", "-s"],
        input=block.script,
        cwd=CHECKOUT,
        env=environment,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=SECONDS,
        check=False,
    )
    assert done.returncode == 0, f"{block.location}:\n{block.script}\n{done.stdout}"
    return done.stdout


@pytest.mark.cluster
@pytest.mark.timeout(1500)
def test_the_examples_print_their_documented_output(cluster, public):
    if not cluster.programs("h1"):  # the quickstart test has not run
        cluster.fab("provision")
    blocks = examples(cluster, public)
    mismatches = []
    assert len(blocks) > 30

    with forking_fab(CHECKOUT) as fab:
        environment = os.environ | {
            "PATH": f"{fab.parent}:{os.environ['PATH']}",
            "FAULTLINE_INVENTORY": str(cluster.path),
            "COLUMNS": "200",  # so that names in tables are not wrapped
        }
        for block in blocks:
            if not matches(printed := run_block(block, environment), block.output):
                mismatches.append(
                    f"{block.location}: {block.script}\nprints\n{printed}\nnot\n{block.output}"
                )
    assert not mismatches, "\n".join(mismatches)

    # The last examples remove everything that the earlier ones created.
    assert not list(public.glob("words*"))
    assert not namespaces.of_cluster(cluster.name)
    assert not cluster.folder("h1").parent.exists()
    assert not [user for user in pwd.getpwall() if user.pw_name.startswith(f"fl-{cluster.name}")]
