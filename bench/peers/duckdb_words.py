"""Count words with DuckDB by splitting lines on spaces and grouping the result.

The only whitespace in our corpora is spaces and newlines, so we can use `string_split`, which is
ten times as fast as a regular expression. Arbitrary text would need a different approach, because
even DuckDB's regular expressions only recognize ASCII whitespace.

We load the files with `read_csv`, which reads in chunks and is 2 to 80 times as fast as
`read_text`. The queries have no bound parameters, which would make DuckDB import pandas.
"""

from __future__ import annotations

import duckdb
from answer import TOP, Answer, answer, literal, main

#: The delimiter never occurs in the corpora, so each line is read as a single column.
TEXT = """
select word, count(*) as n
from (
    select unnest(string_split(line, ' ')) as word
    from read_csv(
        [{files}], columns = {{'line': 'VARCHAR'}}, auto_detect = false, header = false,
        delim = chr(1), quote = '', escape = '', new_line = '\\n', strict_mode = false,
        max_line_size = 16000000
    )
)
where word <> ''
group by word
"""
#: As in pandas, consecutive spaces produce the empty word.
TWEETS = """
select word, count(*) as n
from (
    select unnest(string_split(text, ' ')) as word
    from read_csv(
        [{files}], columns = {columns}, auto_detect = false, header = true, quote = '"',
        escape = '"'
    )
)
group by word
"""
#: Naming only the field that we need saves DuckDB from sampling the file and converting the others.
JSON_TWEETS = """
select word, count(*) as n
from (
    select unnest(string_split(replace(text, chr(10), ' '), ' ')) as word
    from read_ndjson([{files}], columns = {{'text': 'VARCHAR'}})
)
where word <> ''
group by word
"""
SORTED = "select word, n from counts order by n desc, word desc"


def counted(paths: list[str], workers: int, name: str = ":memory:") -> duckdb.DuckDBPyConnection:
    """Count the words into a table named `counts`, and return the connection."""
    files = ", ".join(map(literal, paths))
    if paths[0].endswith(".csv"):
        # Naming the columns saves DuckDB from sampling each file to detect them.
        with open(paths[0], encoding="utf-8") as file:
            columns = dict.fromkeys(file.readline().strip().split(","), "VARCHAR")
        query = TWEETS.format(files=files, columns=columns)
    else:
        query = (JSON_TWEETS if paths[0].endswith(".jsonl") else TEXT).format(files=files)
    database = duckdb.connect(name, config={"threads": workers})
    database.execute("set preserve_insertion_order = false")
    return database.execute(f"create table counts as {query}")


def count(paths: list[str], workers: int) -> Answer:
    database = counted(paths, workers)
    distinct, total = database.execute("select count(*), sum(n)::ubigint from counts").fetchone()
    return answer(distinct, total, database.execute(f"{SORTED} limit {TOP}").fetchall())


def store(paths: list[str], workers: int, name: str) -> None:
    counted(paths, workers, name).close()


def export(name: str, workers: int, output: str) -> None:
    database = duckdb.connect(name, read_only=True, config={"threads": workers})
    database.execute(f"copy ({SORTED}) to {literal(output)} (format csv, delimiter '\t', header)")


if __name__ == "__main__":
    main(count, store, export)
