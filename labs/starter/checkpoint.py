"""Save Redis checkpoints in the background while the workers run."""

import threading
import time


def create_checkpoints(rds, interval):
    """Save a checkpoint every ``interval`` seconds until the program exits."""

    def run():
        while True:
            rds.checkpoint()
            time.sleep(interval)

    threading.Thread(target=run, name="checkpoints", daemon=True).start()
