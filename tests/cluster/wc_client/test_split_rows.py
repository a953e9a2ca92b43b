"""The rows of boxes that show which splits each replica has."""

import io
import random
import sys
from collections import Counter

import pytest

from faultline.cluster.wc_client import repair_records, split_rows
from faultline.cluster.wc_client.split_rows import SplitRows
from wc.crdt import bitmap
from wc.crdt.comparison import Comparison, Holding, Reading, Splits
from wc.protocol.host_state import JobFacts


def holding(applied, retracted=()):
    """Return a holding of these splits from h1."""
    return Holding(*(Splits({"h1": bitmap.from_members(seqs)}) for seqs in (applied, retracted)))


def replica(applied, retracted=(), **details):
    return Reading(holding(applied, retracted), **details)


def with_bitmaps(bitmaps):
    return Reading(Holding(Splits(bitmaps)))


def rows_of(totals, replicas, boxes=split_rows.TERMINAL_BOXES):
    return SplitRows(boxes).of("job", totals, Comparison(replicas))


def texts(rows):
    return {name: split_rows.draw_row(row) for name, row in rows["replicas"].items()}


def test_holes_retractions_and_uncounted_splits_all_look_different():
    replicas = {"a": replica([1, 2, 3, 5], retracted=[2]), "b": replica([1, 2, 4])}
    rows = rows_of({"h1": 6}, replicas)
    assert texts(rows) == {"a": "#x#_#.", "b": "#!_#_."}
    assert split_rows.draw_row(rows["union"]) == "#x###."
    assert split_rows.legend(rows["replicas"].values(), 1).count("  ") == 5


@pytest.mark.parametrize(("encoding", "text"), [("utf-8", "▇▁"), ("latin-1", "#_")])
def test_block_characters_are_used_only_if_the_terminal_can_show_them(monkeypatch, encoding, text):
    terminal = io.TextIOWrapper(io.BytesIO(), encoding)
    terminal.isatty = lambda: True
    monkeypatch.setattr(sys, "stdout", terminal)
    rows = rows_of({"h1": 0}, {"a": replica([1]), "b": replica([1, 2])})
    assert texts(rows)["a"] == text


def test_one_missing_split_in_a_million_is_still_visible():
    everything = bitmap.bits_up_to(10**6)
    but_one = bitmap.difference(everything, bitmap.from_members([500_001]))
    replicas = {"a": everything, "b": but_one}
    replicas = {name: with_bitmaps({"h1": held}) for name, held in replicas.items()}
    rows = rows_of({"h1": 10**6}, replicas, boxes=10)
    assert texts(rows) == {"a": "##########", "b": "#####+####"}
    assert rows["replicas"]["b"]["h1"][5] == {"held": 99_999, "missing": 1}


@pytest.mark.parametrize("seed", range(20))
def test_the_boxes_fit_and_account_for_every_split(seed):
    rng, limit = random.Random(seed), 12
    totals = {origin: rng.choice([0, 1, 7, 500]) for origin in ("h1", "h2", "h3")}
    held = {
        name: {o: {s for s in range(1, n + 1) if rng.random() < 0.7} for o, n in totals.items()}
        for name in "ab"
    }
    replicas = {
        name: with_bitmaps({origin: bitmap.from_members(seqs) for origin, seqs in by.items()})
        for name, by in held.items()
    }
    row = rows_of(totals, replicas, boxes=limit)["replicas"]["a"]
    assert sum(map(len, row.values())) <= limit
    totals_by_state = sum((Counter(box) for boxes in row.values() for box in boxes), Counter())
    assert totals_by_state["held"] == sum(map(len, held["a"].values()))
    assert totals_by_state["missing"] == sum(len(held["b"][o] - held["a"][o]) for o in totals)


def test_long_host_names_are_shortened_instead_of_widening_the_rows():
    origins = [f"warehouse-{number}" for number in range(5)]
    reading = with_bitmaps(dict.fromkeys(origins, bitmap.bits_up_to(50)))
    rows = rows_of(dict.fromkeys(origins, 50), {"a": reading}, boxes=29)
    assert split_rows.heading(rows) == "~se-0 ~se-1 ~se-2 ~se-3 ~se-4"
    assert texts(rows)["a"] == "##### ##### ##### ##### #####"


def test_a_new_split_is_only_missing_if_the_replica_is_cut_off_from_its_origin():
    replicas = {
        "a": replica([1, 2], earlier=holding([1])),
        "b": replica([1], cut_off_from=["h2"]),
        "c": replica([1], cut_off_from=["h1"]),
    }
    rows = rows_of({"h1": 0}, replicas)["replicas"]
    assert [rows[name]["h1"][1] for name in "abc"] == [{"held": 1}, {"arriving": 1}, {"missing": 1}]


def test_filled_holes_are_marked_until_the_replicas_diverge_again():
    layout = SplitRows()

    def row_of_b(a, b):
        rows = layout.of("job", {"h1": 0}, Comparison({"a": replica(a), "b": replica(b)}))
        return [next(iter(box)) for box in rows["replicas"]["b"]["h1"]]

    assert row_of_b([1, 2], [1]) == ["held", "missing"]
    assert row_of_b([1, 2], [1, 2]) == ["held", "filled"]
    assert row_of_b([1, 2, 3], [1, 2]) == ["held", "held", "missing"]


def test_only_the_latest_repair_is_described():
    def copies(seconds_ago, *rows):
        keys = ("source", "replica", "splits")
        shared = {"process": "read-repair", "seconds_ago": seconds_ago}
        recent = [shared | dict(zip(keys, row, strict=True)) for row in rows]
        return JobFacts(name="books", created=0, origins={}, copies=recent)

    jobs = {
        "h1": copies(3, ("h3", "h1", 45), ("h3", "h2", 45), ("h1", "h3", 84)),
        "h2": copies(60, ("h2", "h3", 7)),
    }
    assert repair_records.latest_repair_text(jobs, has_retractions=False) == (
        "3 s ago, read repair copied 84 splits from h1 to h3, and 45 from h3 to each of h1 and h2."
    )
