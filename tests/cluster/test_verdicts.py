"""Which complaints make a node unfit. Nodes are letters, and `a:bc` means that a complains about b and c."""

from __future__ import annotations

import pytest

from respkv.cluster.verdicts import Jury

# The nodes of each region, the complaints, the failed nodes, and the broken links.
CASES = {
    "no complaint": ("abc", "", "", ""),
    "one complaint": ("abc", "a:c", "", ""),
    "two complaints": ("abc", "a:c b:c", "c", ""),
    "two failed nodes": ("abcde", "a:de b:de", "de", ""),
    "broken link": ("abc", "a:b b:a", "", "ab"),
    "a third node takes sides": ("abc", "a:b b:a c:b", "b", ""),
    "circle of complaints": ("abc", "a:b b:c c:a", "", ""),
    "a node that is cut off": ("abc", "a:c b:c c:ab", "c", ""),
    "complaints about half of the region": ("abcd", "a:cd b:c", "", ""),
    "complaints about less than half": ("abcde", "a:cd b:c", "c", ""),
    "complaints about another region cut nobody off": ("abc xyz", "a:cxyz b:c", "c", ""),
    "complaints only from another region": ("abc xyz", "a:x b:x c:x", "", ""),
    "confirmation from another region": ("abc xyz", "a:x y:x", "x", ""),
    "alone in its region": ("abc x", "a:x b:x", "x", ""),
    "broken link between regions": ("abc xyz", "a:x x:a", "", ""),
    "broken link to a node that is alone": ("abc x", "a:x x:a", "", ""),
    "broken link from a node that is alone": ("a xyz", "a:x x:a", "", ""),
    "broken link between nodes that are alone": ("a b c", "a:b b:a", "", "ab"),
}


@pytest.mark.parametrize(("regions", "complaints", "failed", "broken"), CASES.values(), ids=CASES)
def test_verdict(regions: str, complaints: str, failed: str, broken: str) -> None:
    jury = Jury(
        {each[0]: list(each[2:]) for each in complaints.split()},
        {node: region for region in regions.split() for node in region},
    )
    assert sorted(jury.failed_nodes()) == list(failed)
    assert jury.broken_links() == [tuple(pair) for pair in broken.split()]
