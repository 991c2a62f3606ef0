"""Reading and writing typed values."""

from dataclasses import dataclass
from ipaddress import ip_address, ip_interface, ip_network
from typing import Annotated, Literal, NotRequired, TypedDict

import pytest

from flask_hsmx_cluster.core.values import (
    OMIT_DEFAULT,
    Address,
    AnyNetwork,
    Interface,
    PortNumber,
    Text,
    matches,
    max_length,
    read,
    write,
)


@dataclass(frozen=True)
class Server:
    refuses_unknown_keys = True

    address: Address | None
    password: Text = ""
    key: bytes = b""
    ports: Annotated[tuple[PortNumber, ...], max_length(2), OMIT_DEFAULT] = ()


class Reply(TypedDict):
    servers: list[Server]
    left_s: NotRequired[float | None]


def test_typed_value_survives_a_json_round_trip():
    server = Server(ip_address("2001:db8::1"), "secret", b"\1", (80,))
    assert write(server) == {"address": "2001:db8::1", "password": "secret", "key": "01", "ports": [80]}
    assert read(Server, write(server)) == server
    assert write(Server(None)) == {"address": None, "password": "", "key": ""}


def test_optional_keys_may_be_missing_and_unknown_keys_are_dropped():
    assert read(Reply, {"servers": [{"address": None}], "newer": 1}) == {"servers": [Server(None)]}
    assert read(Reply, {"servers": [], "left_s": 3})["left_s"] == 3


@pytest.mark.parametrize(
    ("hint", "data"),
    [
        (int, True),
        (int, 1.0),
        (int, "1"),
        (bool, 1),
        (str, None),
        (float, True),
        (float, float("nan")),
        (float, 2**1024),
        (Text, "x" * 129),
        (Text, "\n"),
        (Text, ["x"]),
        (PortNumber, 0),
        (PortNumber, "80"),
        (PortNumber, True),
        (Address, 1),
        (Address, "host"),
        (bytes, "xy"),
        (Literal["a"], ["a"]),
        (Annotated[str, matches("a")], "a\n"),
        (list[str], "ab"),
        (list[str], {}),
        (tuple[str, int], ["a"]),
        (tuple[str, int], ["a", "b"]),
        (dict[str, int], []),
        (dict[Text, int], {"\n": 1}),
        (Reply, {}),
        (Reply, None),
        (Server, {"address": None, "port": 1}),
        (Server, {"address": None, "ports": [1, 2, 3]}),
    ],
    ids=lambda value: f"{value!s:.20}",
)
def test_data_of_another_type_or_out_of_bounds_is_refused(hint, data):
    with pytest.raises(ValueError):
        read(hint, data)


@pytest.mark.parametrize("address", ["10.0.0.1", "10.0.0.01", "10.1", "0x0a.0.0.1", "10.0.0.1 ", "::1", "١.0.0.1"])
@pytest.mark.parametrize("prefix", ["", "/", "/24", "/024", "/33", "/+8", "/255.255.0.0", "/8/8"])
def test_ip_interface_parsing_matches_the_standard_library(address, prefix):
    try:
        expected = ip_interface(address + prefix)
    except ValueError:
        with pytest.raises(ValueError):
            read(Interface, address + prefix)
    else:
        assert read(Interface, address + prefix) == expected


def test_validation_error_names_the_field_but_not_its_value():
    with pytest.raises(ValueError, match=r"^servers: 0: password: expected") as refused:
        read(Reply, {"servers": [{"address": None, "password": "secret\n"}]})
    assert "secret" not in str(refused.value)


@pytest.mark.parametrize("stored", ["::ffff:0:0/96", "::ffff:0.0.0.0/96", "::ffff:a00:0/104"])
def test_mapped_network_keeps_the_spelling_with_which_any_python_has_signed_it(stored: str) -> None:
    network = read(AnyNetwork, stored)
    assert (network, write(network)) == (ip_network(stored), stored)
