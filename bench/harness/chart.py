"""Draws a bar chart as SVG. It has its own background, so it is legible on light and dark pages."""

from collections.abc import Iterator, Mapping, Sequence
from html import escape

Panel = Mapping[str, Mapping[str, float]]
"""Values by group and series. Each panel has its own scale, which starts at zero."""

COLORS = ("#0969da", "#54aeff", "#8c959f", "#bf8700")
MARGIN = 16
TOP = 72
ROW = 20
PANEL_WIDTH = 380
LABEL_LEFT = 72
BAR_LEFT = 166
BAR_WIDTH = 165


def draw_bar_chart(title: str, series: Sequence[str], panels: Mapping[str, Panel]) -> str:
    """Return panels of horizontal bars, side by side."""
    width = MARGIN + PANEL_WIDTH * len(panels)
    height = TOP + ROW * (len(series) + 1) * max(map(len, panels.values()))
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" role="img" '
        f'viewBox="0 0 {width} {height}" font-family="sans-serif" font-size="13" fill="#1f2328">',
        f"<title>{escape(title)}</title>",
        f'<rect width="{width}" height="{height}" rx="6" fill="#f6f8fa"/>',
        _draw_text(MARGIN, 28, title, "bold"),
    ]
    for number, (name, panel) in enumerate(panels.items()):
        left = MARGIN + number * PANEL_WIDTH
        lines.append(_draw_text(left + BAR_LEFT, TOP - 12, name, "bold"))
        lines += _draw_panel(left, series, panel)
    return "\n".join([*lines, "</svg>\n"])


def _draw_panel(left: int, series: Sequence[str], panel: Panel) -> Iterator[str]:
    largest = max(max(values.values()) for values in panel.values())
    for number, (group, values) in enumerate(panel.items()):
        top = TOP + number * ROW * (len(series) + 1)
        yield _draw_text(left, top + 12, group)
        for name, value in values.items():
            index = series.index(name)
            x = left + BAR_LEFT
            y = top + index * ROW
            width = round(BAR_WIDTH * value / largest)
            yield _draw_text(left + LABEL_LEFT, y + 12, name)
            yield f'<rect x="{x}" y="{y}" width="{width}" height="15" fill="{COLORS[index]}"/>'
            yield _draw_text(x + width + 5, y + 12, f"{value:.1f}")


def _draw_text(x: int, y: int, text: str, weight: str = "normal") -> str:
    return f'<text x="{x}" y="{y}" font-weight="{weight}">{escape(text)}</text>'
