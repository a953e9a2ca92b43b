"""Count words with ClickHouse (embedded as chdb) by splitting lines on spaces and grouping.

As with DuckDB, this relies on the corpora having no whitespace other than spaces and newlines.
"""

from __future__ import annotations

import json
import os

from answer import TOP, Answer, answer, literal, main
from chdb.session import Session

TEXT = """
select arrayJoin(splitByChar(' ', line)) as word, count() as n
from file({files}, LineAsString)
where word != ''
group by word
"""
#: As in pandas, consecutive spaces produce the empty word.
TWEETS = """
select arrayJoin(splitByChar(' ', text)) as word, count() as n
from file({files}, CSVWithNames, 'text String')
group by word
"""
ORDER = "order by n desc, word desc"


def connect(workers: int, name: str = ":memory:") -> Session:
    session = Session(name)
    session.query(f"set max_threads = {workers}, input_format_csv_trim_whitespaces = 0")
    return session


def counting(paths: list[str]) -> str:
    """Return the query that counts the words in the given files."""
    common = os.path.commonpath(map(os.path.abspath, paths))
    names = ",".join(os.path.relpath(path, common) for path in paths)
    glob = f"{common}/{{{names}}}" if len(paths) > 1 else common
    return (TWEETS if paths[0].endswith(".csv") else TEXT).format(files=literal(glob))


def count(paths: list[str], workers: int) -> Answer:
    # One query returns the top words and both totals, so the counts are never copied to a table.
    query = f"{counting(paths)} with totals {ORDER} limit {TOP}"
    result = json.loads(connect(workers).query(query, "JSONCompact").bytes())
    return answer(result["rows_before_limit_at_least"], result["totals"][1], result["data"])


def store(paths: list[str], workers: int, name: str) -> None:
    with connect(workers, name) as session:
        session.query(f"create table counts engine MergeTree order by () as {counting(paths)}")


def export(name: str, workers: int, output: str) -> None:
    target = f"function file({literal(output)}, TSVWithNames)"
    with connect(workers, name) as session:
        session.query(f"insert into {target} select word, n from counts {ORDER}")


def write(paths: list[str], workers: int, directory: str) -> None:
    target = f"function file({literal(f'{directory}/part-0')}, TSV)"
    connect(workers).query(f"insert into {target} {counting(paths)}")


if __name__ == "__main__":
    main(count, store, export, write)
