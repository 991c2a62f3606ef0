"""What a feature's ``rest.py`` can add to the REST API. A request needs none of it: its declaration is enough."""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Any, TypeVar

from ...errors import RequestRefused
from ..rpc.request import Request, WebRequest
from ..values import Json

_Request = TypeVar("_Request", bound=Request[Any])
_WebRequest = TypeVar("_WebRequest", bound=WebRequest[Any])
Normaliser = Callable[[Any], object]
Validator = Callable[[Any], list[str]]

#: By the name of an argument.
NORMALISERS: dict[str, list[Normaliser]] = {}
VALIDATORS: dict[str, Validator] = {}
#: By the name of a request. Each takes the request's arguments.
DISCONNECT_CHECKS: dict[str, Callable[[Json, Collection[str]], bool]] = {}
WEB_HANDLERS: dict[str, Callable[[Json], Any]] = {}


def normalises(*arguments: str) -> Callable[[Normaliser], Normaliser]:
    """Decorator: this function takes an argument as a person typed it, and returns it in its strict form.

    The value may be any JSON. One of the wrong shape is returned as it is, and refused later.
    """

    def register(function: Normaliser) -> Normaliser:
        for name in arguments:
            NORMALISERS.setdefault(name, []).append(function)
        return function

    return register


def validates(argument: str) -> Callable[[Validator], Validator]:
    """Decorator: this function checks an object's content. It removes the keys to ignore, and returns their paths."""

    def register(function: Validator) -> Validator:
        VALIDATORS[argument] = function
        return function

    return register


def may_disconnect(request: type[_Request]) -> Callable[[Callable[[_Request, Collection[str]], bool]], None]:
    """Decorator: this function says whether a request takes away one of the addresses that its caller uses.

    The reply to such a request could never arrive. So it is answered with 202 first, and carried out afterwards.
    """

    def register(check: Callable[[_Request, Collection[str]], bool]) -> None:
        def check_if_valid(arguments: Json, addresses: Collection[str]) -> bool:
            try:
                parsed = request.from_json(arguments)
            except RequestRefused:
                return False  # the agent's refusal is the reply
            return check(parsed, addresses)

        DISCONNECT_CHECKS[request.wire_name] = check_if_valid

    return register


def serves(request: type[_WebRequest]) -> Callable[[Callable[[_WebRequest], object]], None]:
    """Decorator: this function answers a POST request that the agent does not know."""

    def register(handler: Callable[[_WebRequest], object]) -> None:
        WEB_HANDLERS[request.wire_name] = lambda arguments: handler(request.from_json(arguments))

    return register
