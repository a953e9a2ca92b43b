"""With NATS 2.9.10, a flipped bit on one node loses an acknowledged message.

Restarts alone can also leave a message missing from some replicas. The faults are random, so a test
sometimes needs more than its 20 runs to fail.
"""

import asyncio
from contextlib import suppress

import nats
import pytest
from nats.js.errors import NotFoundError


async def connect(host):
    connection = await nats.connect(host.address, reconnect_time_wait=1, max_reconnect_attempts=-1)
    return connection.jetstream(timeout=1)


async def create_stream(host):
    jetstream = await connect(host)
    while True:  # the nodes need a moment to find each other
        with suppress(nats.errors.Error):
            return await jetstream.add_stream(name="s", num_replicas=3, allow_direct=True)
        await asyncio.sleep(0.2)


async def read_stream(jetstream):
    """Return all messages. Any replica may answer a direct read, as it may serve a consumer."""
    state = (await jetstream.stream_info("s")).state
    values = set()
    for sequence in range(1, state.last_seq + 1):
        with suppress(NotFoundError):
            message = await jetstream.get_msg("s", sequence, direct=True)
            values.add(message.data.decode())
    return values


async def client(history, host):
    jetstream = await connect(host)
    for value in history.values():
        with history.add("s", value):
            await jetstream.publish("s", value.encode())  # returns once a majority has the message
    with history.read_all("s") as read:
        read.value = await read_stream(jetstream)


def search(cluster, **faults):
    return cluster.chaos(
        clients=client,
        setup=create_stream,
        no_answer=nats.errors.Error,
        rate=20,
        timeout=60,  # an election can take 10 s
        runs=20,
        **faults,
    )


@pytest.mark.parametrize("faults", ["restart", "restart,corrupt"])
def test_no_message_is_lost(faultline_cluster, faults):
    assert search(faultline_cluster, faults=faults)


def test_a_damaged_block_is_repaired(faultline_cluster):
    schedule = [(3, "corrupt --host h3 --files 'streams/*.blk'")]
    assert search(faultline_cluster, schedule=schedule)
