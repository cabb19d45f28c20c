//! Renders a timeline as an SVG chart with one lane per layer, followed by a table of its events.

use maud::{Html, html};

use crate::{Layer, TimelineEvent};

// Dimensions in SVG user units.
const WIDTH: f64 = 960.0;
const LANE_HEIGHT: f64 = 34.0;
const AXIS_HEIGHT: f64 = 26.0;
const LEFT: f64 = 96.0;
const RIGHT: f64 = WIDTH - 24.0;
/// Minimum distance between markers; a closer one is shifted right.
const MARKER_SPACING: f64 = 18.0;
/// The maximum number of intervals between the ticks on the time axis of a report's timeline chart.
const TICKS: u8 = 6;

/// Renders a report's timeline as an SVG chart with one lane per layer, followed by a table. `events` must be sorted by
/// time.
pub(super) fn render(events: &[TimelineEvent]) -> Html {
    let layers = Layer::ALL
        .into_iter()
        .filter(|layer| events.iter().any(|event| event.layer == *layer));
    let lanes: Vec<(f64, Layer)> = (0..)
        .map(|lane| (f64::from(lane) + 0.5) * LANE_HEIGHT)
        .zip(layers)
        .collect();
    let bottom = lanes.last().map_or(0.0, |(y, _)| y + LANE_HEIGHT / 2.0);
    let end_ms = events
        .iter()
        .map(|event| event.after_ms)
        .fold(1.0, f64::max);

    let scale = |ms: f64| (LEFT + ms / end_ms * (RIGHT - LEFT)).round();
    let ticks = (0..=TICKS)
        .map(|tick| f64::from(tick) * step(end_ms))
        .filter(|ms| *ms <= end_ms);
    let markers = |layer: Layer| {
        let lane = events
            .iter()
            .enumerate()
            .filter(move |(_, event)| event.layer == layer);
        lane.scan(f64::NEG_INFINITY, |x, (index, event)| {
            *x = scale(event.after_ms).max(*x + MARKER_SPACING);
            Some((*x, index, event))
        })
    };

    html! {
        svg viewBox={ "0 0 " (WIDTH) " " (bottom + AXIS_HEIGHT) } role="img" aria-label="timeline" {
            @for ms in ticks {
                line.tick x1=(scale(ms)) y1="0" x2=(scale(ms)) y2=(bottom) {}
                text.tick x=(scale(ms)) y=(bottom + 16.0) { (number(ms)) " ms" }
            }
            @for (y, layer) in lanes {
                text.lane x="0" y=(y + 4.0) { (layer.name()) }
                line.lane x1=(LEFT) y1=(y) x2=(RIGHT) y2=(y) {}
                @for (x, index, event) in markers(layer) {
                    g { title { (event.name) } circle cx=(x) cy=(y) r="8" {} text.mark x=(x) y=(y + 4.0) { (index + 1) } }
                }
            }
        }
        table {
            tr { th {} th { "Elapsed" } th { "Layer" } th { "Event" } th { "Detail" } }
            @for (index, event) in events.iter().enumerate() {
                tr {
                    td.n { (index + 1) }
                    td.n title=(event.at) { (number(event.after_ms)) " ms" }
                    td { (event.layer.name()) } td { (event.name) } td { (event.detail) }
                }
            }
        }
    }
}

/// Chooses the distance between the ticks of a time axis of `end_ms` milliseconds: the smallest value of 1, 2 or 5
/// times a power of ten that gives at most [`TICKS`] intervals.
fn step(end_ms: f64) -> f64 {
    let rough = (end_ms / f64::from(TICKS)).max(f64::MIN_POSITIVE);
    let power = 10_f64.powf(rough.log10().floor());
    [1.0, 2.0, 5.0]
        .into_iter()
        .find(|factor| factor * power >= rough)
        .unwrap_or(10.0)
        * power
}

/// Formats a value with at most one decimal.
pub(super) fn number(value: f64) -> String {
    if value.fract().abs() < f64::EPSILON {
        format!("{value:.0}")
    } else {
        format!("{value:.1}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn axis_steps_are_round() {
        for (end_ms, expected) in [
            (1.0, 0.2),
            (60.0, 10.0),
            (348.0, 100.0),
            (3137.0, 1000.0),
            (9e6, 2e6),
        ] {
            let step = step(end_ms);
            assert!((step - expected).abs() < expected / 1e6, "{end_ms}: {step}");
        }
    }
}
