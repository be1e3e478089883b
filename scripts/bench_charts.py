"""Draws benchmark results as SVG: one panel of bars per job or per kind of disk."""

import html
import math
import textwrap
from dataclasses import dataclass

WIDTH, MARGIN, COLUMNS, HEADER = 900, 16, 3, 78
PANEL_WIDTH = (WIDTH - 2 * MARGIN) // COLUMNS
SCALE_WIDTH = PANEL_WIDTH - 76
BAR_PITCH, TITLE_HEIGHT, AXIS_HEIGHT = 14, 34, 32
# The colours stay distinct under the common forms of colour blindness.
COLOURS = {
    "disk": ["#a3aab3", "#d5d9de"],
    "own": ["#2b83c6", "#8fcdf2", "#17466b"],
    "peer": ["#e69f00", "#cc79a7"],
    "writes": ["#d55e00", "#f3b58a", "#7a3600"],
}


@dataclass
class Bar:
    median: float
    low: float
    high: float
    # Replaces the median at the end of the bar.
    label: str = ""


@dataclass
class Panel:
    title: str
    unit: str
    # One entry per series. A failed run has none.
    bars: list[Bar | None]
    # Panels with the same limit share a scale, and leave room for long labels.
    limit: float | None = None


def number(value: float | None) -> str:
    return "–" if value is None else f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


def ticks(highest: float) -> list[float]:
    """Up to five round values from zero to at least `highest`."""
    power = 10.0 ** math.floor(math.log10(highest / 4))
    step = next(power * factor for factor in (1, 2, 2.5, 5, 10) if 4 * power * factor >= highest)
    return [step * n for n in range(math.ceil(highest / step) + 1)]


def text(x: float, y: float, content: str, style: str = "") -> str:
    return f'<text x="{x:g}" y="{y:g}"{style}>{html.escape(content)}</text>'


def draw_panel(panel: Panel, colours: list[str]) -> list[str]:
    scale = ticks(panel.limit or max((bar.high for bar in panel.bars if bar), default=0) or 1)
    width = SCALE_WIDTH - 44 if panel.limit else SCALE_WIDTH

    def x(value: float) -> float:
        return round(width * value / scale[-1], 1)

    title = textwrap.wrap(f"{panel.title} ({panel.unit})", 46)
    shapes = [text(0, TITLE_HEIGHT - 8 - 13 * (len(title) - 1 - index), line) for index, line in enumerate(title)]
    bottom = TITLE_HEIGHT + BAR_PITCH * len(panel.bars)
    for tick in scale:
        shapes.append(f'<path d="M{x(tick):g} {TITLE_HEIGHT - 2}V{bottom + 2}" stroke="#dde1e6"/>')
        shapes.append(text(x(tick), bottom + 13, f"{tick / 1000:g}k" if scale[-1] >= 5000 and tick else f"{tick:g}", ' class="tick"'))
    for index, (bar, colour) in enumerate(zip(panel.bars, colours, strict=True)):
        y = TITLE_HEIGHT + BAR_PITCH * index
        if bar:
            shapes.append(f'<rect y="{y}" width="{max(x(bar.median), 1):g}" height="12" fill="{colour}"/>')
            shapes.append(f'<path d="M{x(bar.low):g} {y + 6}H{x(bar.high):g}" stroke="#1c1f23"/>')
        shapes.append(text(x(bar.high if bar else 0) + 4, y + 10, bar.label or number(bar.median) if bar else "failed"))
    return shapes


def chart(title: str, caption: str, series: dict[str, str], panels: list[Panel]) -> str:
    """`series` maps each legend entry to a key of COLOURS."""
    kinds = list(series.values())
    colours = [COLOURS[kind][kinds[:index].count(kind)] for index, kind in enumerate(kinds)]
    panel_height = TITLE_HEIGHT + BAR_PITCH * len(series) + AXIS_HEIGHT - 8
    height = HEADER + panel_height * math.ceil(len(panels) / COLUMNS) + 6
    shapes = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}" role="img">',
        "<style>text{font:11px Arial,Helvetica,sans-serif;fill:#1c1f23;stroke:#fff;stroke-width:3px;paint-order:stroke}"
        ".title{font-size:15px;font-weight:bold}.legend{font-size:13px}.tick{font-size:10px;fill:#5b6470;text-anchor:middle}</style>",
        '<rect width="100%" height="100%" fill="#fff"/>',
        text(MARGIN, 24, title, ' class="title"'),
        text(MARGIN, 42, caption),
    ]
    for index, (name, colour) in enumerate(zip(series, colours, strict=True)):
        left = MARGIN + 144 * index
        shapes += [f'<rect x="{left}" y="56" width="14" height="14" fill="{colour}"/>', text(left + 20, 68, name, ' class="legend"')]
    for index, panel in enumerate(panels):
        row, column = divmod(index, COLUMNS)
        shapes += [
            f'<g transform="translate({MARGIN + PANEL_WIDTH * column} {HEADER + panel_height * row})">',
            *draw_panel(panel, colours),
            "</g>",
        ]
    return "\n".join([*shapes, "</svg>\n"])
