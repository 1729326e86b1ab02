"""Where a duration deletes data, "m" must not be taken for minutes if it could mean months."""

import pytest
from click.testing import CliRunner

from dynamo.cli.root import root
from dynamo.cli.support.option_types import RETENTION
from dynamo.text.quantities import read_days


@pytest.mark.parametrize("text", ["6m", "6 m", "6M", "'6m'", "1.5m", "1y6m", "2y5m7d3h"])
def test_an_ambiguous_unit_is_rejected(text):
    for command in ("backup prune dir --keep", "bucket set photos --keep-old"):
        result = CliRunner().invoke(root, [*command.split(), text])
        assert result.exit_code == 2
        assert "months" in result.output
    with pytest.raises(ValueError, match="months"):
        read_days(text)


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("6min", 360), ("1h30m", 5400), ("5m30s", 330), ("PT5M", 300), ("1440m", 86400)],
)
def test_unambiguous_minutes_are_accepted(text, seconds):
    assert RETENTION.convert(text, None, None) == seconds
