"""The timeline of two takeovers as a drawing, from the timing itself."""

from dataclasses import dataclass, field

from flask_hsmx_cluster.core.decision.bounds import (
    Site,
    addresses_gone_after_s,
    last_probe_timeout_s,
    message_transit_delay,
    probe_round_delay,
    probing_delay_after_lease_expiry,
    silence_detection_delay,
)
from flask_hsmx_cluster.core.decision.model import Timing

WIDTH = 960
LEFT = 130
RIGHT = 930
STYLE = """
  text { font: 13px system-ui, sans-serif; fill: #1f2328; }
  .title { font-weight: 600; font-size: 15px; }
  .quiet { fill: #59636e; }
  .line { stroke: #59636e; stroke-width: 1; fill: none; }
  .dashed { stroke-dasharray: 3 3; }
  .holds { fill: #2f81f7; }
  .waits { fill: #d29922; }
  .tick { stroke: #1f2328; stroke-width: 2; }
  @media (prefers-color-scheme: dark) {
    text { fill: #f0f6fc; }
    .quiet { fill: #9198a1; }
    .line { stroke: #9198a1; }
    .tick { stroke: #f0f6fc; }
  }
"""


@dataclass
class Panel:
    """One time axis with two gateways.

    :param from_s, to_s: what it shows.
    """

    top: int
    title: str
    from_s: float
    to_s: float
    parts: list[str] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.parts.append(f'<text class="title" x="10" y="{self.top + 16}">{self.title}</text>')
        for lane, name in enumerate(("Gateway A", "Gateway B")):
            self.parts.append(f'<text x="10" y="{self.draw_lane(lane) + 14}">{name}</text>')

    def x(self, at_s: float) -> float:
        return round(LEFT + (at_s - self.from_s) / (self.to_s - self.from_s) * (RIGHT - LEFT), 1)

    def draw_lane(self, number: int) -> int:
        return self.top + 74 + 56 * number

    def draw_bar(self, lane: int, from_s: float, to_s: float, kind: str, text: str, below: bool = False) -> None:
        x = self.x(from_s)
        width = round(self.x(to_s) - self.x(from_s), 1)
        self.parts.append(
            f'<rect class="{kind}" x="{x}" y="{self.draw_lane(lane)}" width="{width}" height="18" rx="3"/>'
        )
        y = self.draw_lane(lane) + (33 if below else -6)
        self.parts.append(f'<text class="quiet" x="{x}" y="{y}">{text}</text>')

    def draw_ticks(self, lane: int, times: list[float]) -> None:
        for at_s in times:
            x = self.x(at_s)
            y = self.draw_lane(lane)
            self.parts.append(f'<line class="tick" x1="{x}" x2="{x}" y1="{y}" y2="{y + 18}"/>')

    def draw_moment(self, at_s: float, text: str, row: int, end: bool = False) -> None:
        """Draw a moment as a dashed line through both lanes, with its time."""
        x = self.x(at_s)
        y = self.top + 34 + 15 * row
        self.parts.append(f'<line class="line dashed" x1="{x}" x2="{x}" y1="{y + 4}" y2="{self.draw_lane(1) + 40}"/>')
        self.parts.append(f'<text x="{x}" y="{y}" text-anchor="{"end" if end else "start"}">{text}</text>')


def format_ms(seconds: float) -> str:
    return f"{seconds * 1000:.0f} ms"


def draw_power_off(site: Site, top: int) -> Panel:
    """Draw a power loss: A dies right after a heartbeat, and B probes and claims."""
    timing = site.timing
    suspects = silence_detection_delay(site).seconds
    claims = suspects + probe_round_delay(site).seconds
    panel = Panel(top, "Power off, through a switch", -0.05, claims + 0.06)
    panel.draw_bar(0, -0.05, 0.0, "holds", "has the address")
    panel.draw_bar(1, suspects, claims, "waits", f"{timing.round_probes} probes", below=True)
    panel.draw_ticks(1, [suspects + n * timing.probe_spacing_s for n in range(timing.round_probes)])
    panel.draw_bar(1, claims, claims + 0.06, "holds", "has the address")
    panel.draw_moment(0, "0: last heartbeat, power off", 0)
    panel.draw_moment(timing.interval_s, f"{format_ms(timing.interval_s)}: next heartbeat due", 1, end=True)
    panel.draw_moment(suspects, f"{format_ms(suspects)}: silence", 0, end=True)
    panel.draw_moment(claims, f"{format_ms(claims)}: takeover", 0)
    return panel


def draw_agent_death(site: Site, top: int) -> Panel:
    """Draw a dead agent: A's kernel serves until the lease ends, and B waits until then."""
    timing = site.timing
    suspects = silence_detection_delay(site).seconds
    lease = timing.lease_s
    late = addresses_gone_after_s(timing)
    claims = late + probing_delay_after_lease_expiry(site).seconds + message_transit_delay(site).seconds
    panel = Panel(top, "Agent dead, machine alive", -0.2, claims + 0.35)
    panel.draw_bar(0, -0.2, lease, "holds", "has the address, by its lease")
    panel.draw_bar(0, lease, late, "waits", "the kernel may be late")
    panel.draw_bar(
        1, suspects + probe_round_delay(site).seconds, claims, "waits", "holding: the address still answers", below=True
    )
    panel.draw_ticks(
        1, [suspects, *(at * 0.5 for at in range(1, int(lease / 0.5))), lease, late + last_probe_timeout_s(site)]
    )
    panel.draw_bar(1, claims, claims + 0.35, "holds", "has it")
    panel.draw_moment(0, "0: last renewal and heartbeat", 0)
    panel.draw_moment(suspects, f"{format_ms(suspects)}: silence, probes", 1)
    panel.draw_moment(lease, f"{lease:.1f} s: the lease ends", 1, end=True)
    panel.draw_moment(late, f"{late:.2f} s: gone at the latest", 0, end=True)
    return panel


def render_svg(timing: Timing) -> str:
    """Return the drawing as SVG."""
    site = Site(timing)
    panels = (draw_power_off(site, 10), draw_agent_death(site, 210))
    body = "\n".join(part for panel in panels for part in panel.parts)
    title = "Two takeovers: after a power failure, and after an agent dies"
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} 400" role="img" aria-label="{title}">\n'
        f"<title>{title}</title>\n<style>{STYLE}</style>\n{body}\n</svg>\n"
    )
