"""A worker that claims files, counts their words and commits the counts until the job is done."""

import logging
import sys
import time
from collections import Counter

import pandas as pd

from base import Worker
from mrds import FNAME


class WcWorker(Worker):
    def run(self, *, rds):
        while rds.is_pending():
            item = rds.read(self.name)
            if item is None:
                time.sleep(0.1)
                continue
            entry, fields = item
            if self.crash:
                logging.critical("%s is crashing on purpose", self.name)
                sys.exit()
            if self.slow:
                time.sleep(1)
            rds.write(entry, Counter(words(fields[FNAME.encode()].decode())))


def words(path):
    """Yield the words in a file.

    For a .csv file, split the `text` column on single spaces. Split any other file on whitespace.
    """
    if not path.endswith(".csv"):
        with open(path) as file:
            yield from file.read().split()
        return
    for text in pd.read_csv(path, lineterminator="\n")["text"]:
        yield from str(text).split(" ")  # a missing value becomes "nan"
