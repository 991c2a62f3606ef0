"""When sales were committed. The seller may abandon a sale, so its answers cannot tell."""

import time

from sample_app.lab import Gateway

#: A replicated row has the time of its commit on the other gateway.
_TIMES = "SELECT note, pg_xact_commit_timestamp(xmin) FROM voucher WHERE starts_with(note, %s) ORDER BY 2"


def record_commit_times(gateway: Gateway) -> None:
    server = gateway.postgres_in_place()
    with (server.data / "postgresql.auto.conf").open("a") as configuration:
        configuration.write("track_commit_timestamp = on\n")
    if server.running():
        server.stop()
        server.start()


def read_commit_times(gateway: Gateway, prefix: str) -> dict[str, float]:
    """Return the sales whose names have this prefix, in order, each with its commit's time in monotonic seconds."""
    offset_s = time.time() - time.monotonic()
    with gateway.postgres_in_place().connect(user="hsmx") as connection:
        return {name: at.timestamp() - offset_s for name, at in connection.execute(_TIMES, (prefix,))}
