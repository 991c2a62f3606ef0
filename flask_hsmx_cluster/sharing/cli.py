"""``hsmx-cluster share``, which answers both questions about what is shared."""

from __future__ import annotations

from collections.abc import Collection, Sequence

import click

from ..core.cli.base import Output, command, send
from ..errors import ConfigError
from ..replication.inventory_api import LARGE_OBJECTS
from . import api


@command()
@click.option("--from", "gateway", default="", metavar="GATEWAY", help="Whose data counts. Default: this gateway's.")
@click.option("--keep-local", is_flag=True, help="Keep the named tables local.")
@click.argument("names", nargs=-1)
def share(gateway: str, keep_local: bool, names: Sequence[str]) -> Output:
    """Answer a question about what is shared.

    If a firmware shares data that was local, this says whose data counts: in all open questions, or in those about
    NAMES. A passive gateway takes over first, and the other one's data is archived.

    If NAMES are tables that are local only by their names or for lack of a model, this shares them or keeps them local.
    """
    if keep_local and (gateway or not names):
        raise ConfigError("--keep-local takes the names of tables, and no --from.", "`hsmx-cluster status` names them.")
    asked = _list_asked() if names else {}
    wanted = [asked.get(name) or _qualify(name) for name in names]
    if keep_local:
        send(api.DecideTables(names=tuple(wanted), answer="local"))
        return Output({"local": wanted}, f"Kept local: {_join(wanted)}.")
    lines = []
    if tables := [name for name in wanted if name not in asked.values()]:
        send(api.DecideTables(names=tuple(tables), answer="shared"))
        lines.append(f"Shared from now on: {_join(tables)}.")
        now_asked = [name for name in tables if name in _list_asked().values()]
        wanted = [name for name in wanted if name not in tables or (gateway and name in now_asked)]
        if now_asked and not gateway:
            lines.append(
                f"Each gateway has its own rows in {_join(now_asked)}, so nothing is copied yet. "
                f"Run `{api.ANSWER_COMMAND}` on the gateway whose rows count."
            )
    chosen = send(api.ChooseData(gateway=gateway, names=tuple(wanted))) if wanted or not names else None
    if chosen:
        lines.append(f"The data of {chosen['gateway']} counts: {_join(chosen['names'])}. The other one's is archived.")
    return Output({"shared": tables, "chosen": chosen}, "\n".join(lines))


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
