"""What the tests of the file synchronisation share."""

from collections.abc import Iterator
from unittest import mock

import pytest

from flask_hsmx_cluster.files.copying.puller import Puller


@pytest.fixture(autouse=True)
def close_pullers() -> Iterator[None]:
    """End the threads of each puller that a test has made."""
    with mock.patch.object(Puller, "__init__", autospec=True, side_effect=Puller.__init__) as created:
        yield
    for call in created.call_args_list:
        call.args[0].close()
