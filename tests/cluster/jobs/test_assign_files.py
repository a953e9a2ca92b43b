"""Dividing a job's files evenly among the hosts, and grouping small files into splits."""

from __future__ import annotations

from itertools import product
from typing import Any
from unittest.mock import Mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from faultline.cluster.jobs.inputs.file_rows import SIZE
from faultline.cluster.jobs.inputs.plan_files import (
    FILES_PER_MAP,
    FILES_PER_SPLIT,
    GROUPING_THRESHOLD,
    MAP_GROUPING_THRESHOLD,
    assign_files,
    files_per_split,
)
from wc.jobs.job_options import Reading
from wc.requests.input_requests import Row

origin_names = st.integers(1, 7).map(lambda n: [f"h{i}" for i in range(1, n + 1)])
size_lists = st.lists(st.integers(0, 1 << 40), max_size=60)


def rows(sizes: list[int]) -> list[Row]:
    return [[f"/in/{n:03}", size, 1, "none", False] for n, size in enumerate(sizes)]


@given(size_lists, origin_names)
def test_each_file_is_assigned_to_exactly_one_host(sizes: list[int], origins: list[str]) -> None:
    shares = assign_files(rows(sizes), origins)
    assert list(shares) == origins
    assert sorted(row for share in shares.values() for row in share) == rows(sizes)
    assert all(share == sorted(share) for share in shares.values())


@given(st.lists(st.integers(0, 1000), min_size=1, max_size=6), st.integers(1, 3))
def test_the_load_on_the_busiest_host_is_close_to_optimal(sizes: list[int], count: int) -> None:
    """Check Graham's bound for longest-first scheduling against a brute-force search."""
    origins = [f"h{i}" for i in range(count)]
    most = max(
        sum(row[SIZE] for row in share) for share in assign_files(rows(sizes), origins).values()
    )
    best = min(
        max(
            sum(size for size, to in zip(sizes, choice, strict=True) if to == i)
            for i in range(count)
        )
        for choice in product(range(count), repeat=len(sizes))
    )
    assert 3 * count * most <= (4 * count - 1) * best


def test_empty_files_are_spread_evenly_across_the_hosts() -> None:
    shares = assign_files(rows([0] * 9), ["h1", "h2", "h3"])
    assert [len(share) for share in shares.values()] == [3, 3, 3]


def test_the_largest_file_is_assigned_first() -> None:
    shares = assign_files(rows([1, 1, 1, 3]), ["h1", "h2"])
    assert {name: [row[SIZE] for row in share] for name, share in shares.items()} == {
        "h1": [3],
        "h2": [1, 1, 1],
    }


def test_files_are_grouped_into_splits_only_if_there_are_many_plain_text_files() -> None:
    assert (
        files_per_split(rows([1] * (GROUPING_THRESHOLD - 1)), Reading())
        == files_per_split([], Reading())
        == 1
    )
    assert files_per_split(rows([1] * GROUPING_THRESHOLD), Reading()) == FILES_PER_SPLIT
    assert files_per_split(rows([1] * GROUPING_THRESHOLD), Reading("tweets-csv")) == 1


@pytest.mark.parametrize(
    ("tasks", "files", "expected"),
    [
        ({"kind": "map", "most_bad": 0}, MAP_GROUPING_THRESHOLD, FILES_PER_MAP),
        ({"kind": "map", "most_bad": 0}, MAP_GROUPING_THRESHOLD - 1, 1),
        ({"kind": "map", "most_bad": 1}, MAP_GROUPING_THRESHOLD, 1),
        ({"kind": "reduce", "most_bad": 0}, MAP_GROUPING_THRESHOLD, 1),
    ],
)
def test_many_files_can_share_a_map_task_unless_bad_records_may_be_skipped(
    tasks: dict[str, Any], files: int, expected: int
) -> None:
    assert files_per_split(rows([1] * files), Reading(), Mock(**tasks)) == expected
