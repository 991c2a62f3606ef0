"""Fixed episodes of the judge's operator. Each strings together steps that have lost or left behind rows."""

from pathlib import Path

import pytest

from tests.tools.judge.operator.play import Outcome, play

from .hotel import needs_postgres

pytestmark = needs_postgres

EPISODES = {
    "a new pair, a rename, a split-brain and a snapshot": """
        share:minibar form_again fill:backup_code:active rename:backup_code:recovery_code:systemctl
        split_brain take_snapshot:passive restore_snapshot:off
    """,
    "files, a second try and a restore": """
        save:uploads/a.jpg:0.2:public save:logo.png:0:private
        back_up:passive release:license_plate:shared:restart take_back:restart fill:license_plate:passive
        install_again:restart restore choose:active+reboot:active move:uploads:theme pack
    """,
}


@pytest.mark.parametrize("name", EPISODES)
def test_hotel_has_its_rows_after_each_step(name: str, tmp_path: Path) -> None:
    steps = EPISODES[name].split()
    assert play(lambda _operator: steps, tmp_path) == Outcome(steps), f"The logs are in {tmp_path}."
