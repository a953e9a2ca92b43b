"""The test at REPEATABLE READ fails, because two transactions can both replace the same value.

Jepsen reported these lost updates in MySQL and MariaDB: https://jepsen.io/analyses/mysql-8.0.34
"""

import time

import pymysql
import pytest
from pymysql.constants import CR, ER

from faultline.models import Transactions

CONNECTION = {"user": "app", "database": "app", "read_timeout": 5, "ssl_disabled": True}
READ = "select value from items where bucket = %s and name = %s"
WRITE = "insert into items values (%s, %s, %s) on duplicate key update value = values(value)"
#: After any other error, such as a lost connection, the transaction may have been committed.
NOT_COMMITTED = (CR.CR_CONN_HOST_ERROR, ER.LOCK_DEADLOCK)


def transact(address, isolation, bucket, reads, writes):
    """Read some items and then write some in one transaction, and return the values read."""
    with pymysql.connect(host=address, **CONNECTION) as database:
        cursor = database.cursor()
        cursor.execute(f"set transaction isolation level {isolation}")
        values = {}
        for name in reads:
            cursor.execute(READ, [bucket, name])
            (values[name],) = cursor.fetchone() or [None]
        for name, value in writes.items():
            cursor.execute(WRITE, [bucket, name, value])
        database.commit()
    return values


@pytest.mark.parametrize("isolation", ["repeatable read", "serializable"])
def test_no_update_is_lost(faultline_cluster, isolation):
    def client(history, host):
        for value in history.values():
            bucket = history.key("bucket")
            reads = ["x", "y"]
            writes = {"x": value, "y": value}
            with history.call(bucket, "transact", reads, writes) as call:
                try:
                    call.value = transact(host.addresses["h1"], isolation, bucket, reads, writes)
                except pymysql.OperationalError as error:
                    if error.args[0] in NOT_COMMITTED:
                        call.fail()
                    raise  # the history records the error, and the client goes on

    options = {"hosts": ["h2"], "per_host": 4, "no_answer": pymysql.OperationalError}
    with faultline_cluster.clients(client, **options) as history:
        for _ in range(2):
            time.sleep(2)
            faultline_cluster.kill(process="db")
            faultline_cluster.wait_ready(process="db")
    assert history.judge(model=Transactions)
