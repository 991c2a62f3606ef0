"""The cause of an exception in plain words."""

import errno
import http.client
import socket
import ssl
import subprocess
import urllib.error

import pytest

from flask_hsmx_cluster.core.i18n.sentence import Sentence
from flask_hsmx_cluster.errors import RequestRefused, cause_of, cause_of_errno


@pytest.mark.parametrize(
    ("error", "words"),
    [
        (OSError(errno.ECONNREFUSED, "Connection refused"), "the connection was refused"),
        (OSError(errno.ENOSPC, "No space left on device", "/var/x"), "the disk is full (/var/x)"),
        (TimeoutError(), "the operation timed out"),
        (subprocess.TimeoutExpired(["nft"], 5), "the operation timed out"),
        (socket.gaierror(socket.EAI_NONAME, "Name or service not known"), "the host name could not be resolved"),
        (ssl.SSLError(errno.EPERM, "WRONG_VERSION_NUMBER"), "the TLS connection failed (wrong version number)"),
        (http.client.RemoteDisconnected("Remote end closed connection"), "the connection was closed unexpectedly"),
        (urllib.error.URLError(OSError(errno.EHOSTUNREACH, "No route to host")), "the host is unreachable"),
        (KeyError("name"), "an internal error occurred (KeyError)"),
        (RuntimeError(), "an internal error occurred (RuntimeError)"),
        (ValueError(Sentence("the list is empty")), "the list is empty"),
        (RequestRefused(Sentence("The list is empty.")), "The list is empty."),
    ],
)
def test_common_error_causes_are_translatable(error, words):
    assert cause_of(error) == words
    assert isinstance(cause_of(error), Sentence)


def test_other_error_causes_keep_their_message_without_the_errno():
    assert cause_of(OSError(errno.ELOOP, "Too many links")) == "Too many links"
    assert cause_of(ValueError("first line\nsecond line")) == "first line"
    assert cause_of_errno(errno.EINVAL) == "Invalid argument"
