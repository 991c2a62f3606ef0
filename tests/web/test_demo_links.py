"""The demo never sends the browser to an address of the lab."""

import contextlib
import json
import socket
from collections.abc import Iterator
from http.client import HTTPConnection
from typing import Any
from urllib.parse import urlsplit

import pytest
from werkzeug import Request, Response

from flask_hsmx_cluster.testing.links import rewrite_links
from sample_app.demo.forward import Forwarder, Target
from sample_app.demo.serving import Server

PLACES = [
    '<a href="{}/page">',
    "<form action='{}/page'>",
    '<button formaction="{}">',
    '<textarea></textarea><button value="a > b" formaction="{}">',
    '<script src="{}/a.js">',
    '<p data-continue-at="{}/network/cluster/">',
    '<meta http-equiv="refresh" content="3; url={}/">',
    '<script>location.assign("{}/")</script>',
    '<script>location = "{}"</script>',
]
ORIGINS = {
    "http://10.0.0.100": "10.0.0.100",
    "http://10.0.0.101:8083": "10.0.0.101",
    "HTTPS://192.168.7.9": "192.168.7.9",
    "//10.0.0.1": "10.0.0.1",
    "http://[fd00:0:0:1::100]:80": "fd00:0:0:1::100",
}


def rewrite(body: str = "", mimetype: str = "text/html", **headers: str) -> Response:
    return rewrite_links(Response(body, headers=headers, mimetype=mimetype), lambda address: f"/at/{address}")


@pytest.mark.parametrize("place", PLACES)
def test_addresses_in_pages_lead_to_the_demo(place: str) -> None:
    for origin, address in ORIGINS.items():
        assert rewrite("é" + place.format(origin)).get_data(as_text=True) == "é" + place.format(f"/at/{address}")
        part = rewrite(json.dumps({"part": place.format(origin)}), "application/json")
        assert part.json == {"part": place.format(f"/at/{address}")}


def test_redirects_lead_to_the_demo() -> None:
    for origin, address in ORIGINS.items():
        headers = rewrite(Location=f"{origin}/page", Refresh=f"4; url={origin}/").headers
        assert headers["Location"] == f"/at/{address}/page"
        assert headers["Refresh"] == f"4; url=/at/{address}/"


@pytest.mark.parametrize(
    "body",
    [
        '<input value="http://10.0.0.50/hook">',
        """<input value = 'go("http://10.0.0.50/hook")'>""",
        '<textarea>go("http://10.0.0.50/x")\n<a href="http://10.0.0.50/"></textarea>',
        '<option>go("http://10.0.0.50/x")</option>',
        '<pre>url = "http://10.0.0.50/x"</pre>',
        "<td>http://10.0.0.50/hook</td>",
        '{"address": "http://10.0.0.50/hook"}',
        '<a href="http://127.0.0.1:8081/">',
        '<a href="https://10.example.org/">',
        '<a href="http://10.0.0.999/">',
    ],
)
def test_settings_and_other_links_stay_as_they_are(body: str) -> None:
    assert rewrite(body).get_data(as_text=True) == body
    assert rewrite(json.dumps(body), "application/json").json == body


class LoopbackLab:
    """Stands in for a namespace: each of its addresses is one server on loopback."""

    def __init__(self, port: int) -> None:
        self.port = port
        self.asked: list[str] = []

    def socket(self, family: int, kind: int) -> socket.socket:
        lab = self

        class Line(socket.socket):
            def connect(self, address: Any) -> None:
                lab.asked.append(address[0])
                super().connect(("127.0.0.1", lab.port))

        return Line(socket.AF_INET, kind)


@Request.application
def move_on(request: Request) -> Response:
    return Response(request.get_data(), 303, {"Location": f"http://10.0.0.101{request.full_path}"})


@pytest.fixture
def lab() -> Iterator[LoopbackLab]:
    with contextlib.closing(Server(move_on, 0)) as server:
        yield LoopbackLab(urlsplit(server.url).port)


def post(url: str) -> tuple[bytes, str]:
    parts = urlsplit(url)
    assert parts.hostname == "127.0.0.1"
    with contextlib.closing(HTTPConnection(parts.netloc, timeout=30)) as connection:
        connection.request("POST", f"{parts.path}?{parts.query}", b"typed")
        answer = connection.getresponse()
        return answer.read(), answer.headers["Location"]


@pytest.mark.slow
def test_a_new_virtual_ip_gets_a_port_of_its_own(lab: LoopbackLab) -> None:
    with contextlib.closing(Forwarder(lab, {0: Target("The virtual IP", "10.0.0.100")})) as forwarder:
        forwarder.start()
        body, moved_to = post(forwarder.locate("10.0.0.100") + "/a%20page?b=c")
        assert body == b"typed"
        assert moved_to == forwarder.locate("10.0.0.101") + "/a%20page?b=c"
        assert post(moved_to) == (b"typed", moved_to)
    assert lab.asked == ["10.0.0.100", "10.0.0.101"]
