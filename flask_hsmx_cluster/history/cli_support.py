"""``flask cluster support``."""

import json
from pathlib import Path

import click

from ..core.cli.app_use import reads_config
from ..core.cli.base import (
    Output,
    command,
    echo,
    print_json,
    wants_json,
)
from ..core.linux import file_io
from ..errors import RequestRefused, cause_of
from . import api, support_file


@reads_config
@command()
@click.option(
    "--output",
    type=click.Path(dir_okay=False, path_type=Path),
    help="The file to write. By default it is named after the time.",
)
def support(output: Path | None) -> Output:
    """Write one file for support.

    It has status, events, settings without secrets, log and versions of both gateways. With --json and without
    --output it is printed instead. If the agent is down, it has the error, versions and the journal.
    """
    if output is not None and output.exists() and not output.is_file():
        raise RequestRefused(f"{output} is not a regular file.", "Name a file, or print the content with --json.")
    content = support_file.collect()
    if wants_json() and output is None:
        return Output(content, print_json)
    path = output or Path(support_file.file_name())
    try:
        file_io.write(path, json.dumps(content, indent=1))
    except OSError as error:
        raise RequestRefused(
            f"{path} cannot be written: {cause_of(error)}.", "Name another place with --output."
        ) from None
    return Output(
        {"file": str(path), "missing": content["missing"]}, lambda _reply: _print_support_file_summary(path, content)
    )


def _print_support_file_summary(path: Path, content: api.SupportFile) -> None:
    echo(f"Wrote {path}.")
    for missing in content["missing"]:
        echo(f"  Missing from {missing['gateway']}: {missing['part']}. {missing['why']}")
