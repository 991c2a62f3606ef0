"""The last test of the stage: the page's section on uninstalling, followed on both gateways, leaves no trace."""

import pytest

from tests.machines.pair import Pair

TRACES = """
find / -xdev -iname '*hsmx*' -not -path '/proc/*' -not -path '/root/*' -not -path '/opt/firmware/venv/*'
runuser -u postgres -- psql -Atc "SELECT rolname FROM pg_roles WHERE rolname LIKE '%hsmx%'"
runuser -u postgres -- psql -Atc "SELECT name FROM pg_file_settings WHERE sourcefile LIKE '%.auto.conf'"
grep -il hsmx /etc/postgresql/*/main/*.conf /etc/passwd /etc/group /etc/shadow
nft list tables | grep hsmx
ip rule show | grep fwmark
"""


@pytest.mark.thorough
def test_uninstalling_leaves_nothing_behind(pair: Pair) -> None:
    pair.wait_until_whole()
    pair.in_turn("Uninstalling")
    assert {name: gateway.run(f"cd /; {TRACES} true").stdout for name, gateway in pair.gateways.items()} == {
        "a": "",
        "b": "",
    }
