"""Count words with the reference implementation that `verify` uses."""

from collections import Counter

from wc.verify import serial_count, serial_csv
from wc.verify.count_table import to_counter
from wc.verify.file_text import Part


def count_parts(*arguments) -> Counter[str]:
    return to_counter(serial_count.count_parts(*arguments))


def count_tweets(text: str, column: str = "text") -> Counter[str]:
    tweets = map(serial_csv.tweets, serial_csv.values([text], Part("", column=column)))
    return Counter(word for some in tweets for word in some.split(" "))


def count_file(
    path: str, tokenizer: str = "whitespace", errors: str = "strict", *, marked: bool = False
) -> Counter[str]:
    return count_parts([Part(path, marked)], tokenizer, errors)
