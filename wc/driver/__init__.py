"""The driver, which queues a host's splits and sees each job to its end. Runs on hosts."""
