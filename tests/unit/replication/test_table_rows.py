"""Which gateway has the hotel's rows of a table that was local."""

import pytest

from flask_hsmx_cluster.replication.migration.table_rows import outweighs


@pytest.mark.parametrize(
    ("active", "passive", "if_known", "if_unknown"),
    [
        pytest.param({"rows": 3, "digest": "a"}, {"rows": 2, "digest": "b"}, True, True, id="more rows"),
        pytest.param({"rows": 2, "digest": "a"}, {"rows": 3, "digest": "b"}, False, False, id="fewer rows"),
        pytest.param({"rows": 2, "digest": "a"}, {"rows": 2, "digest": "b"}, True, False, id="other rows"),
        pytest.param({"rows": 2, "digest": "a"}, {"rows": 2, "digest": "a"}, False, False, id="the same rows"),
        pytest.param({"rows": 20_000}, {"rows": 20_000}, True, False, id="too many to compare"),
        pytest.param({"rows": 0}, {"rows": 0}, False, False, id="no rows"),
    ],
)
def test_active_gateways_rows_count_if_they_are_more_or_may_differ(active, passive, if_known, if_unknown):
    assert outweighs(active, passive, is_known=True) is if_known
    assert outweighs(active, passive, is_known=False) is if_unknown
