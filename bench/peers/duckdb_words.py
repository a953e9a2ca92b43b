"""Count words with DuckDB by splitting lines on spaces and grouping the result.

The only whitespace in our corpora is spaces and newlines, so we can use `string_split`, which is
ten times as fast as a regular expression. Arbitrary text would need a different approach, because
even DuckDB's regular expressions only recognize ASCII whitespace.

We load the files with `read_csv`, which reads in chunks and is 2 to 80 times as fast as
`read_text`.
"""

from __future__ import annotations

import duckdb
from answer import TOP, Answer, answer, main

#: The delimiter never occurs in the corpora, so each line is read as a single column.
SQL = """
create table counts as
select word, count(*) as n
from (
    select unnest(string_split(line, ' ')) as word
    from read_csv(
        $files, columns = {'line': 'VARCHAR'}, auto_detect = false, header = false,
        delim = chr(1), quote = '', escape = '', new_line = '\\n', strict_mode = false,
        max_line_size = 16000000
    )
)
where word <> ''
group by word
"""


def count(paths: list[str], workers: int) -> Answer:
    database = duckdb.connect(config={"threads": workers})
    database.execute("set preserve_insertion_order = false")
    database.execute(SQL, {"files": paths})
    distinct, total = database.execute("select count(*), sum(n)::ubigint from counts").fetchone()
    top = database.execute(f"select word, n from counts order by n desc, word desc limit {TOP}")
    return answer(distinct, total, top.fetchall())


if __name__ == "__main__":
    main(count)
