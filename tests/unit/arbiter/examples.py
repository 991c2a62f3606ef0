"""Answers of etcd."""

import json

HEADER = {"header": {"revision": "7"}}


def build_ok_response(body: object) -> bytes:
    content = body if isinstance(body, bytes) else json.dumps(body).encode()
    return b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (len(content), content)
