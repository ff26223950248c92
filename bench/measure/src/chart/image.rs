//! Standalone images for light and dark pages, and bar charts.

use super::drawing::rounded;
use maud::{Markup, PreEscaped, html};

const ROW: f64 = 20.0;

/// Colours are literal, since not every viewer supports CSS variables.
const STYLE: &str = "
svg { color: #68737d } .paper { fill: #fdfdfb } .caption { color: #1d2329; font-size: 12.5px }
.store { color: #0b63b5 } .baseline { color: #b8600b } .grid, .excluded { color: #d9dee2 } .turn { stroke-dasharray: 2 3 }
text, rect { fill: currentColor; font: 11px system-ui, sans-serif } line, path { fill: none; stroke: currentColor }
@media (prefers-color-scheme: dark) {
  svg { color: #98a3ad } .paper { fill: #14181c } .caption { color: #e3e7ea }
  .store { color: #6cb2f5 } .baseline { color: #f0a04b } .grid, .excluded { color: #333b42 }
}";

/// An SVG file with charts below each other. Each has a caption, a height and its content.
#[must_use]
pub fn image(title: &str, width: f64, charts: &[(&str, f64, Markup)]) -> String {
    let top = |index: usize| 60.0 + charts[..index].iter().map(|(_, height, _)| height + 30.0).sum::<f64>();
    let (width, height) = (width + 24.0, top(charts.len()) - ROW);
    let markup = html! {
        svg xmlns="http://www.w3.org/2000/svg" viewBox={ "0 0 " (width) " " (height) } width=(width) height=(height)
            role="img" aria-label=(title) {
            style { (PreEscaped(STYLE)) }
            rect.paper width=(width) height=(height) {}
            text.caption x="12" y="22" { (title) }
            @for (index, (caption, _, content)) in charts.iter().enumerate() {
                g transform={ "translate(12 " (top(index)) ")" } { text.caption y="-6" { (caption) } (content) }
            }
        }
    };
    markup.into_string()
}

/// Returns the height and markup of a bar chart, 760 pixels wide. Each bar has a class, a name, a value and a label.
#[must_use]
pub fn bars(bars: &[(&str, String, f64, String)]) -> (f64, Markup) {
    let longest = bars.iter().map(|bar| bar.2).fold(f64::MIN_POSITIVE, f64::max);
    let content = html! {
        @for (index, (class, name, value, label)) in bars.iter().enumerate() {
            @let (top, width) = (ROW * index as f64, rounded(350.0 * value / longest));
            text y=(top + 14.0) { (name) }
            rect class=(class) x="190" y=(top + 3.0) width=(width) height="14" {}
            text x=(rounded(195.0 + width)) y=(top + 14.0) { (label) }
        }
    };
    (ROW * bars.len() as f64, content)
}
