"""The rule by which two ends agree on a version."""

from __future__ import annotations

from functools import partial
from itertools import combinations_with_replacement, product, starmap

import pytest

from quorumkit._net.versions import Versions, negotiate

agree = partial(negotiate, protocol="test", our_name="ann", their_name="bob", error=ValueError)


def test_the_highest_common_version_is_used():
    """All pairs of small ranges are tried; pairs without a common version are refused."""
    ranges = list(starmap(Versions, combinations_with_replacement(range(1, 5), 2)))
    for ours, theirs in product(ranges, ranges):
        common = [n for n in range(5) if all(a <= n <= b for a, b in (ours, theirs))]
        if common:
            assert max(common) == agree(ours, theirs)
        else:
            with pytest.raises(ValueError, match="refused"):
                agree(ours, theirs)


def test_a_refusal_names_both_ranges_and_the_end_to_upgrade():
    """The older end is named, whichever end reports it."""
    with pytest.raises(ValueError, match=r"bob .* 2 to 3 .* ann speaks version 1: .* upgrade ann"):
        agree(Versions(1, 1), Versions(2, 3))
    with pytest.raises(ValueError, match="upgrade bob"):
        agree(Versions(2, 3), Versions(1, 1))
