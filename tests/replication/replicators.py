"""A replicator on a real server."""

from flask_hsmx_cluster.replication.config import PeerDatabase, ReplicatorConfig
from flask_hsmx_cluster.replication.in_replicator.replicator import Replicator
from flask_hsmx_cluster.replication.scope.scope import Scope, TableScope

from .gateway_database import GatewayDatabase

SCOPE = Scope((TableScope("public", "voucher", "shared"),))
TABLE = "CREATE TABLE voucher (id integer PRIMARY KEY)"


def build_replicator(gateway: GatewayDatabase) -> Replicator:
    """Return a configured replicator."""
    replicator = Replicator()
    peer = PeerDatabase(gateway.peer_id, ("127.0.0.2",), 5432, "hsmx", "", "1234", "", "")
    replicator.databases._setup = ReplicatorConfig(gateway.server.dsn, gateway.node_id, peer, gateway.scope)
    return replicator


def slots(gateway: GatewayDatabase) -> list[str]:
    return [name for (name,) in gateway.connection.execute("SELECT slot_name FROM pg_replication_slots").fetchall()]
