"""The lab page in front of the real lab."""

from flask_hsmx_cluster.testing.lab_page.app import create_app
from flask_hsmx_cluster.testing.lab_page.bench import Bench

from ...machines import Machines
from ..serving import Server
from .real_rig import RealRig


class LabPage:
    """The web page that controls a running lab, on 127.0.0.1. It is served until ``close``."""

    def __init__(self, machines: Machines, links: dict[str, str], port: int) -> None:
        self._rig = RealRig(machines)
        self.bench = Bench(self._rig)
        self._server = Server(create_app(self.bench, links), port)

    def close(self) -> None:
        """Stop serving, and end what the page had started."""
        self._server.close()
        self.bench.close()
        self._rig.close()
