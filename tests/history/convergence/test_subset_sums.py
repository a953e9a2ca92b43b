"""The possible sums of some amounts, compared with brute force."""

import random
from itertools import compress, product

import pytest

from faultline.history.convergence.subset_sums import SubsetSums, subsets_with_sum


def random_amounts(seed):
    rng = random.Random(seed)
    return rng.choices(rng.sample(range(-12, 13), 3), k=rng.randint(1, 8))


def all_subsets(amounts):
    """Return each subset as a list of flags, starting with those that include earlier amounts."""
    return [list(flags) for flags in product([True, False], repeat=len(amounts))]


def test_the_possible_sums_match_brute_force():
    for amounts in map(random_amounts, range(100)):
        expected = {sum(compress(amounts, flags)) for flags in all_subsets(amounts)}
        sums = SubsetSums(amounts)
        for total in range(-100, 100):
            assert (total in sums) == (total in expected), amounts
            is_near = not expected.isdisjoint(range(total, total + 3))
            assert SubsetSums(amounts).has_sum_between(total, total + 2) == is_near, amounts


def test_every_subset_with_a_sum_is_found_in_order():
    for amounts in map(random_amounts, range(100)):
        total = sum(amounts[::2])
        subsets = all_subsets(amounts)
        expected = [flags for flags in subsets if sum(compress(amounts, flags)) == total]
        assert list(subsets_with_sum(amounts, total)) == expected


@pytest.mark.parametrize(("total", "is_possible"), [(7001, True), (7002, False)])
def test_many_copies_of_a_few_amounts_are_not_too_many(total, is_possible):
    assert (total in SubsetSums([1, *[1000, -5000] * 10_000])) == is_possible
