"""The latest renewal as rows of the node store."""

from sqlalchemy import delete

from .. import models
from ..core.i18n.sentence import Sentence
from ..core.store.sqlite import StoreFile, damaged
from ..core.values import read, write
from .steps import GatewayStateBeforeRenewal, Kind, Renewal


class RenewalStore:
    """The part of the node store that holds the latest renewal."""

    def __init__(self, file: StoreFile) -> None:
        self._file = file

    def load(self) -> Renewal | None:
        """Return the latest renewal, or None if this cluster has had none."""
        with self._file.session() as session:
            row = session.get(models.Guide, 1)
            if row is None:
                return None
            try:
                return Renewal.from_dict(write(_renewal_from_row(row)))
            except ValueError:
                raise damaged(self._file.path, Sentence("a renewal cannot be read")) from None

    def save(self, renewal: Renewal) -> None:
        """Replace the stored renewal."""
        with self._file.session() as session:
            session.execute(delete(models.Guide))
            session.add(_renewal_to_row(renewal))


def _renewal_to_row(renewal: Renewal) -> models.Guide:
    gateways = [
        models.GuideGateway(
            node_id=gateway.node_id,
            name=gateway.name,
            boot=gateway.boot,
            fingerprint=gateway.fingerprint,
            not_after=gateway.not_after,
            firmware=gateway.firmware,
            version=gateway.version,
            names="\n".join(gateway.names),
        )
        for gateway in renewal.before
    ]
    return models.Guide(
        number=renewal.number,
        kind=renewal.kind,
        began_at=renewal.began_at,
        by=renewal.by,
        ended_at=renewal.ended_at,
        gateways=gateways,
    )


def _renewal_from_row(row: models.Guide) -> Renewal:
    """Return the renewal in a row, whose values are still unchecked."""
    first, second = (
        GatewayStateBeforeRenewal(
            node_id=gateway.node_id,
            name=gateway.name,
            boot=gateway.boot,
            fingerprint=gateway.fingerprint,
            not_after=gateway.not_after,
            firmware=gateway.firmware,
            version=gateway.version,
            names=tuple(gateway.names.split("\n")) if gateway.names else (),
        )
        for gateway in row.gateways
    )
    return Renewal(row.number, read(Kind, row.kind), row.began_at, row.by, (first, second), row.ended_at)
