"""The lines of the benchmark's table."""

from dataclasses import dataclass, field

HEADING = f"{'':<52}{'wall (s)':>10}{'cpu (s)':>10}{'peak (MB)':>10}{'sale (s)':>10}{'load':>6}  cpu by process"
#: A kind of process is named in a line if it has at least this share of the processor time.
_NOTABLE_SHARE = 0.1


@dataclass(frozen=True)
class Line:
    """What something cost once. The title of a baseline begins with ``=``.

    :param cpu_s: the processor time of both gateways by kind of process, less what the idle pair needs.
    :param peak_mb: the private memory of the largest process of each kind.
    :param sale_wait_s: the longest time between two sales; None while nothing is on sale.
    :param load: the machine's load average at the end.
    """

    title: str
    wall_s: float = 0
    cpu_s: dict[str, float] = field(default_factory=dict)
    peak_mb: dict[str, float] = field(default_factory=dict)
    sale_wait_s: float | None = None
    load: float = 0
    failure: str = ""

    def format(self) -> str:
        if self.failure:
            return f"{self.title:<52}{self.failure}"
        total_s = sum(self.cpu_s.values())
        ranked = sorted(self.cpu_s, key=lambda kind: -self.cpu_s[kind])
        busy = ranked[:1] + [kind for kind in ranked[1:] if self.cpu_s[kind] >= _NOTABLE_SHARE * total_s > 0]
        peak_mb = max((self.peak_mb.get(kind, 0) for kind in busy), default=0)
        wait = "" if self.sale_wait_s is None else f"{self.sale_wait_s:.2f}"
        shares = ", ".join(f"{kind} {self.cpu_s[kind]:.3f}" for kind in busy)
        return (
            f"{self.title:<52}{self.wall_s:>10.3f}{total_s:>10.3f}{peak_mb:>10.0f}{wait:>10}{self.load:>6.1f}  {shares}"
        )
