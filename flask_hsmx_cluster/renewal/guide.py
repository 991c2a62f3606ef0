"""Former names."""

from .steps import KINDS as KINDS
from .steps import Baseline as Before  # noqa: F401
from .steps import GatewayReport as GatewayFacts  # noqa: F401
from .steps import Kind as Kind
from .steps import Renewal as Guide  # noqa: F401
from .steps import check_failover as checks  # noqa: F401
from .steps import compute_progress as progress  # noqa: F401
