"""`node.system.scan_cache`: a list that does not quite fit is still mostly cached."""

from node.system.scan_cache import cache_for_scans


def test_scan_beyond_the_capacity_mostly_hits():
    misses = []

    @cache_for_scans(1_000, size_of=lambda _: 1, key=lambda item: item)
    def read(item):
        misses.append(item)
        return -item

    for _ in range(3):
        misses.clear()
        assert [read(item) for item in range(1_100)] == [-item for item in range(1_100)]
    assert 100 <= len(misses) < 400
