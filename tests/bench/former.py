"""Another commit of the project, measured in turn with this one: ``--former COMMIT``."""

from sample_app.lab import Lab
from tests.compatibility.installation import Installation, extract_release

COMMIT = ""


def install(lab: Lab) -> None:
    """Give both gateways that commit's package and firmware, before they start."""
    source = extract_release(COMMIT, lab.directory / "former")
    for gateway in lab.gateways:
        gateway.environment["PYTHONPATH"] = str(source.with_name(f"former-{gateway.name}"))
        Installation(gateway).begin(source)
        gateway.raises_priority = "autogroup" in "".join(unit.read_text() for unit in source.rglob("*.service"))
        if server := gateway.postgres:  # this version has prepared it, but older ones demand other settings
            with (server.data / "postgresql.auto.conf").open("a") as conf:
                conf.write("track_commit_timestamp = on\nwal_sender_timeout = 3s\n")
                for setting, name in (("ssl_cert_file", "server.crt"), ("ssl_key_file", "server.key")):
                    (server.data / f"hsmx_cluster_{name}").hardlink_to(server.data / name)
                    conf.write(f"{setting} = 'hsmx_cluster_{name}'\n")
            if server.running():
                server.stop()
                server.start()


def case(name: str) -> str:
    """Return what a case is called with that commit."""
    return f"former_{name}"
