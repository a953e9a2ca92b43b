"""A host's scaler runs extra workers for as long as the driver requests them."""

import os
import signal
from contextlib import contextmanager, suppress
from pathlib import Path
from threading import Event, Thread

import pytest

from provision.agent.programs import lifecycle
from provision.host.supervisord.supervision import supervisorctl
from tests.end_to_end.support import (
    admin,
    applied,
    shares_one_host,
    stopped,
    until,
    wait_for_job,
    write_texts,
)
from tests.runner.large import large
from wc.stream.worker_scale import TOKEN

pytestmark = [pytest.mark.cluster, shares_one_host]

PERMANENT = "workers:worker-0"
FIRST_EXTRA, SECOND_EXTRA = "extra-workers:worker-1", "extra-workers:worker-2"
ALL_WORKERS = {PERMANENT, FIRST_EXTRA, SECOND_EXTRA}


def workers(cluster):
    """Return the PID of each running worker, by name."""
    return {name: pid for name, pid in cluster.programs("h1").items() if "worker-" in name}


def print_as(cluster, program, text):
    """Write to a program's standard output, which supervisord reads."""
    Path(f"/proc/{cluster.programs('h1')[program]}/fd/1").write_text(text)


@contextmanager
def requesting(cluster, count):
    """Request workers on the driver's behalf, and keep renewing the request during the block."""
    stop = Event()

    def renew():
        while not stop.wait(0.5):
            with suppress(KeyError, OSError):  # the driver is restarting
                print_as(cluster, "driver", TOKEN.format(count))

    (thread := Thread(target=renew)).start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


def status_of_processes(cluster):
    return {one["name"]: one for one in cluster.call("status")["hosts"]["h1"]["processes"]}


def provision(cluster, **settings):
    """Provision with these [workers] settings, and return the number of changes."""
    cluster.edit(lambda document: document["workers"].update(settings))
    return cluster.json("provision")["hosts"]["h1"]["changed"]


def log(cluster, program):
    return (cluster.folder("h1") / f"log/{program}.log").read_text()


def test_a_stream_gets_a_temporary_extra_worker_if_it_falls_behind(one_host, folder):
    until(lambda: workers(one_host).keys() == {PERMANENT})
    assert "is not running" in one_host.fab("kill-worker", "--worker", "1", code=1).stderr
    options = ("--rate", "5", "--loop", "--policy", "scale", "--in-flight", "4", "--no-wait")
    client = admin(one_host, "h1")

    # The permanent worker is suspended, so only an extra worker can commit a split.
    with stopped([workers(one_host)[PERMANENT]]):
        one_host.call("stream", "--input", write_texts(folder, a="a b"), "--name=scaled", *options)
        until(lambda: applied(client, "scaled", "h1"))
        one_host.call("end-stream", "--job", "scaled")
    wait_for_job(one_host, "scaled")
    assert one_host.call("verify", "--job", "scaled")["verdict"] == "valid"

    until(lambda: "stopped: worker-1" in log(one_host, "supervisord"))
    until(lambda: "worker-1" not in status_of_processes(one_host))


def test_only_the_driver_can_request_workers(one_host):
    until(lambda: workers(one_host).keys() == {PERMANENT})
    request = TOKEN.format(3)

    # supervisord does not forward a worker's output to the scaler.
    print_as(one_host, PERMANENT, f"{request}\n")
    until(lambda: request in log(one_host, "worker-0"))

    # The scaler ignores other programs, even if supervisord forwards their output.
    with (one_host.folder("h1") / "etc/programs.conf").open("a") as file:
        file.write(
            f"\n[program:foreign]\ncommand = sh -c 'printf \"{request}\"; exec sleep 1000'\n"
            "stdout_capture_maxbytes = 1KB\nstdout_logfile = NONE\nstderr_logfile = NONE\n"
        )
    one_host.connector("h1").run(f"{supervisorctl(str(one_host.folder('h1')))} update")
    until(lambda: "ignored a message from foreign: 'workers 3'" in log(one_host, "scaler"))

    # The scaler ignores malformed requests, even if they come from the driver.
    print_as(one_host, "driver", TOKEN.format("3; reboot"))
    until(lambda: "ignored a message from driver: 'workers 3; reboot'" in log(one_host, "scaler"))

    with requesting(one_host, 2):
        until(lambda: FIRST_EXTRA in workers(one_host))
        assert workers(one_host).keys() == {PERMANENT, FIRST_EXTRA}
    assert provision(one_host) > 0
    assert "foreign" not in one_host.programs("h1")


def test_the_number_of_workers_is_capped_at_max_per_host(one_host):
    with requesting(one_host, 9):
        until(lambda: workers(one_host).keys() == ALL_WORKERS)
        until(lambda: ": ready" in log(one_host, "worker-2"))
        processes = status_of_processes(one_host)
    assert processes["worker-1"]["restarts"] == processes["worker-2"]["restarts"] == 0
    assert ": ready" in one_host.fab("logs", "--host", "h1", "--process", "worker-2").stdout


@pytest.mark.parametrize("fault", ["stop", "kill"])
def test_the_scaler_does_not_restart_a_worker_during_a_stop_or_kill_fault(one_host, fault):
    with requesting(one_host, 3):
        until(lambda: workers(one_host).keys() == ALL_WORKERS)
        one_host.call(fault, "--worker", "1", "--for", "600")
        # For comparison, stop worker 2 without a fault. The scaler should restart only worker 2.
        old = workers(one_host)[SECOND_EXTRA]
        lifecycle.request_stop(str(one_host.folder("h1")), "worker-2")
        until(lambda: workers(one_host).get(SECOND_EXTRA, old) != old)
        assert FIRST_EXTRA not in workers(one_host)
        assert len(one_host.call("start", "--worker", "1")["healed"]) == 1


@large
def test_provisioning_reconfigures_extra_workers_without_restarting_redis(one_host):
    before = one_host.programs("h1")
    with requesting(one_host, 2):
        # After the settings change, `provision` must replace every running worker.
        until(lambda: FIRST_EXTRA in workers(one_host))
        outdated = set(workers(one_host).values())
        assert provision(one_host, lease_seconds=3) > 0
        assert outdated.isdisjoint(workers(one_host).values())

        # `provision` reports no changes, even though an extra worker is running.
        until(lambda: FIRST_EXTRA in workers(one_host))
        assert provision(one_host) == 0

        # Extra workers can be disabled even while one of them is slow to stop.
        os.kill(workers(one_host)[FIRST_EXTRA], signal.SIGSTOP)
        lifecycle.request_stop(str(one_host.folder("h1")), "worker-1")
        assert provision(one_host, max_per_host=1) > 0
    until(lambda: one_host.programs("h1").keys() == {"redis", "commands", "driver", PERMANENT})

    assert provision(one_host, max_per_host=3, lease_seconds=2) > 0
    until(lambda: one_host.all_run("h1"))
    after = one_host.programs("h1")
    assert "scaler" in after
    assert (after["redis"], after["commands"]) == (before["redis"], before["commands"])
