"""``hsmx-cluster share``, which answers both questions about what is shared."""

from collections.abc import Collection, Sequence
from typing import Final

import click

from ..core.cli.base import Output, command, echo, send
from ..core.cli.waiting import Lasting, retry
from ..core.health.text import get_active_gateway
from ..core.node.api import GetStatus
from ..errors import ConfigError, RequestRefused
from ..replication.inventory_api import LARGE_OBJECTS
from . import api

#: How long the command waits for a large copy, in seconds. The copy goes on without it.
COPY_TIMEOUT_S: Final = 3600.0


@command()
@click.option("--from", "gateway", default="", metavar="GATEWAY", help="Whose data counts. Default: this gateway's.")
@click.option("--keep-local", is_flag=True, help="Keep the named tables local.")
@click.argument("names", nargs=-1)
def share(gateway: str, keep_local: bool, names: Sequence[str]) -> Output:
    """Answer a question about what is shared.

    If a firmware shares data that was local, this says whose data counts: in all open questions, or in those about
    NAMES. A passive gateway takes over first, and the other one's data is archived. It returns when the copy is done.

    If NAMES are tables that are local only by their names or for lack of a model, --keep-local leaves them so. Without
    it, this prints the line that shares them, and exits with 1.
    """
    if keep_local and (gateway or not names):
        raise ConfigError("--keep-local takes the names of tables, and no --from.", "`hsmx-cluster status` names them.")
    asked = _list_asked() if names else {}
    wanted = tuple(asked.get(name) or _qualify(name) for name in names)
    if keep_local:
        send(api.DecideTables(names=wanted, answer="local"))
        return Output({"local": list(wanted)}, f"Kept local: {_join(wanted)}.")
    if tables := tuple(name for name in wanted if name not in asked.values()):
        send(api.DecideTables(names=tables, answer="shared"))  # its refusal has the line
    chosen = send(api.ChooseData(gateway=gateway, names=wanted))
    if chosen["is_copying"]:
        retry(lambda: _require_copy(chosen["gateway"]), COPY_TIMEOUT_S, interval_s=1.0)
    text = f"The data of {chosen['gateway']} counts: {_join(chosen['names'])}. The other one's is archived."
    return Output({"shared": [], "chosen": {"gateway": chosen["gateway"], "names": chosen["names"]}}, text)


def _require_copy(source: str) -> None:
    status = send(GetStatus())
    if (active := get_active_gateway(status)) and active["name"] != source:
        raise Lasting("The role has moved meanwhile.", api.CHECK_SERVED_DATA)
    for alarm in status["alarms"]:
        if alarm["key"].removeprefix("peer_").startswith("files_asks_"):  # the copy waits for the operator
            echo(f"{alarm['text']} {alarm['remedy']}", err=True)
            return
    for proof in status["readiness"]["proofs"]:
        if proof["key"] in ("kept_local", "report") and proof["state"] != "proven":
            raise RequestRefused(
                proof["text"], "The copy goes on. Don't shut a gateway down before the pair is protected."
            )


def _list_asked() -> dict[str, str]:
    """Return the names of the open questions about whose data counts, by each way to write them."""
    differences = send(api.GetQuestions())["kept_local"]
    return {
        spelling: each["name"]
        for each in differences
        for spelling in (each["name"], api.shorten_name(each["name"]), *api.name_data(each).split(" + "))
    }


def _qualify(name: str) -> str:
    if name == api.shorten_name(LARGE_OBJECTS):
        return LARGE_OBJECTS
    return name if "." in name else f"public.{name}"


def _join(names: Collection[str]) -> str:
    return ", ".join(map(api.shorten_name, names))
