"""Helpers for testing TLS in each replication mode."""

import subprocess
from contextlib import contextmanager

from tests.end_to_end.support import answer_of, job_files, start
from tests.support.netns import poll

WORD = "confidential"
COUNTS = [[WORD, 2], ["one", 1]]


def on_h1(cluster, *command):
    """Return a command line that runs in the network namespace of h1."""
    namespace = cluster.inventory.namespace(cluster.inventory.host("h1"))
    return ["nsenter", f"--net=/run/netns/{namespace}", *command]


@contextmanager
def eavesdrop(cluster):
    """Capture h1's packets. Yield a set, which afterwards holds the names of any leaked secrets."""
    path, seen = cluster.path.with_suffix(".pcap"), set()
    command = on_h1(cluster, "tcpdump", "-ni", "any", "--immediate-mode", "-B", "65536", "-Uw-")
    with (
        path.open("wb") as file,
        subprocess.Popen(command, stdout=file, stderr=subprocess.PIPE) as tcpdump,
    ):
        try:
            assert any(b"listening on" in line for line in tcpdump.stderr)
            yield seen
            # Once the capture contains this marker, it contains all the earlier packets too.
            address = cluster.inventory.host("h1").address
            marker = f"echo end-of-capture >/dev/udp/{address}/9"
            poll(
                lambda: (
                    subprocess.run(on_h1(cluster, "bash", "-c", marker), check=True)
                    and b"end-of-capture" in path.read_bytes()
                )
            )
        finally:
            tcpdump.terminate()
    secrets = {"word": WORD.encode()}
    for user in ("admin", "driver", "worker", "peer"):
        secrets[user] = (cluster.folder("h1") / "etc/secrets" / user).read_bytes().strip()
    packets = path.read_bytes()
    seen.update(name for name, secret in secrets.items() if secret in packets)


def set_tls(cluster, tls):
    cluster.edit(lambda document: document["redis"].update(tls=tls))


def write_input(folder, job):
    (path := folder / f"{job}.txt").write_text(f"{WORD} one {WORD}")
    return path


def count_once(cluster, folder, job):
    """Run a job and delete its input, so that lost counts cannot be recomputed."""
    path = write_input(folder, job)
    assert cluster.json("start-job", "--input", str(path), "--name", job)["words"] == COUNTS
    path.unlink()


def switch_during_a_job(cluster, folder, tls):
    """Turn TLS on or off while `fab start-job` is waiting for a job, and check the job's result."""
    job = "on" if tls else "off"
    cluster.fab("stop", "--process=worker-0", "--all", "--for=600")  # `provision` restarts workers
    running = start(cluster, "--input", str(write_input(folder, job)), "--name", job, "--json")
    poll(lambda: len(job_files(cluster, job, "spec.json")) == len(cluster.inventory.origins))
    set_tls(cluster, tls)
    cluster.fab("provision")
    assert answer_of(running)["words"] == COUNTS
    assert cluster.json("verify", "--job", job)["verdict"] == "valid"


def assert_requires_a_certificate(cluster, port):
    server = cluster.json("connect", "--host", "h2")
    files = server["tls"]

    def responds(*options):
        ping = on_h1(cluster, "redis-cli", "-h", server["address"], "-p", str(port), *options)
        return b"NOAUTH" in subprocess.run([*ping, "ping"], capture_output=True, check=False).stdout

    tls = ("--tls", "--cacert", files["ca"])
    assert responds(*tls, "--cert", files["certificate"], "--key", files["key"])
    assert not responds(*tls)
    assert not responds()


def open_ports(cluster):
    """Return the TCP ports that h1 listens on."""
    lines = subprocess.check_output(on_h1(cluster, "ss", "-Hltn"), text=True).splitlines()
    return {int(line.split()[3].rpartition(":")[2]) for line in lines}
