"""A request is declared once. Checks, wire form, dispatch and schema follow from its class."""

from collections import Counter
from typing import Annotated, NotRequired, TypedDict, get_type_hints

import pytest

from flask_hsmx_cluster.core.node.api import ListEvents
from flask_hsmx_cluster.core.rpc.dispatch import Dispatcher, UnknownRequest, handles
from flask_hsmx_cluster.core.rpc.request import ControlRequest, PeerRequest, WorkerRequest, get_arguments
from flask_hsmx_cluster.core.rpc.schema import SchemaComponents
from flask_hsmx_cluster.core.values import between, keeps_unknown_keys, max_length, named
from flask_hsmx_cluster.errors import RequestRefused
from tests.support.declarations import import_package, list_request_classes


@named("Lamp")
@keeps_unknown_keys
class LampStatus(TypedDict):
    percent: Annotated[int, between(0, 100)]
    rooms: NotRequired[Annotated[list[str], max_length(2)] | None]


class DimLamp(PeerRequest[LampStatus], name="dim"):
    percent: Annotated[int, between(0, 100)]
    fade: bool = True


class Lamp:
    @handles(DimLamp)
    def dim_lamp(self, request):
        return {"percent": request.percent if request.fade else 0}


def test_request_sends_only_the_arguments_that_were_given_explicitly():
    assert DimLamp(percent=5).to_json() == {"percent": 5}
    assert DimLamp(percent=5, fade=True).to_json() == {"percent": 5, "fade": True}


def test_a_handler_gets_the_defaults_and_no_unknown_argument():
    dispatcher = Dispatcher(PeerRequest, Lamp())
    request = dispatcher.read("dim", {"percent": 5, "colour": "red", "sender": "forged"})
    assert vars(request) == {"percent": 5}
    assert dispatcher.dispatch(request) == {"percent": 5}


@pytest.mark.parametrize("arguments", [{}, {"percent": 101}, {"percent": True}, {"percent": 1, "fade": 1}])
def test_a_missing_or_invalid_argument_is_refused(arguments):
    with pytest.raises(RequestRefused, match="argument"):
        DimLamp.from_json(arguments)


def test_the_control_socket_refuses_an_unknown_argument():
    with pytest.raises(RequestRefused, match="takes no argument 'limt'"):
        ListEvents.from_json({"limt": 5})


def test_dispatcher_registers_only_handlers_for_its_own_request_base_class():
    with pytest.raises(UnknownRequest):
        Dispatcher(ControlRequest, Lamp()).read("dim", {"percent": 5})


def test_a_reply_is_checked_and_keeps_unknown_keys():
    request = DimLamp(percent=5)
    assert request.read_reply({"percent": 5, "newer": 1}) == {"percent": 5, "newer": 1}
    with pytest.raises(ValueError, match="percent"):
        request.read_reply({"percent": "5"})


def test_the_repr_of_a_request_shows_no_value():
    assert repr(DimLamp(percent=77)) == "DimLamp(percent)"


def test_json_schema_of_an_argument_includes_its_declared_bounds():
    components = SchemaComponents()
    assert components.build_schema(DimLamp.reply_type()) == {"$ref": "#/components/schemas/Lamp"}
    assert components.schemas["Lamp"] == {
        "type": "object",
        "properties": {
            "percent": {"type": "integer", "minimum": 0, "maximum": 100},
            "rooms": {"anyOf": [{"type": "array", "items": {"type": "string"}, "maxItems": 2}, {"type": "null"}]},
        },
        "required": ["percent"],
    }


def find_handlers():
    """Yield each handler of the package with the request that it is marked for."""
    for module in import_package():
        classes = [item for item in vars(module).values() if getattr(item, "__module__", "") == module.__name__]
        for method in (method for owner in classes if isinstance(owner, type) for method in vars(owner).values()):
            yield from ((method, mark) for mark in getattr(method, "declared_for", ()) if isinstance(mark, type))


def test_each_handlers_parameter_type_matches_the_request_it_handles():
    """mypy checks the reply of a handler, but cannot check this."""
    for method, declaration in find_handlers():
        for name, hint in get_type_hints(method).items():
            assert name == "return" or issubclass(declaration, hint), method.__qualname__


@pytest.mark.parametrize("channel", [ControlRequest, PeerRequest])
def test_each_request_has_a_handler_and_a_wire_name_of_its_own(channel):
    assert set(list_request_classes(channel)) <= {declaration for _, declaration in find_handlers()}
    assert max(Counter(declaration.wire_name for declaration in list_request_classes(channel)).values()) == 1


@pytest.mark.parametrize("channel", [ControlRequest, PeerRequest, WorkerRequest])
def test_no_argument_shadows_an_attribute_of_the_request_class(channel):
    for declaration in list_request_classes(channel):
        assert not get_arguments(declaration).keys() & set(dir(channel)), declaration
