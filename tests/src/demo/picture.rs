//! Draws the failover of one address as an SVG timeline.

use std::net::IpAddr;
use std::time::Duration;

/// The horizontal extent of the time axis, in pixels.
const LEFT: f64 = 160.0;
const RIGHT: f64 = 770.0;

/// The top of each lane, in pixels.
const OWNER_LANE: u32 = 62;
const ATTEMPT_LANE: u32 = 90;
const HELD_LANE: u32 = 118;

const INK: &str = "#1f2328";
const MUTED: &str = "#59636e";
const BLUE: &str = "#0969da";
const GREEN: &str = "#1a7f37";
const RED: &str = "#cf222e";
const WHITE: &str = "#ffffff";

/// What one run measured for one address. Durations count from the power cut.
pub(super) struct Failover {
    pub(super) address: IpAddr,
    pub(super) old_owner: String,
    pub(super) new_owner: String,
    /// Until the new owner's first ARP or NDP advertisement.
    pub(super) takeover: Duration,
    /// Until the first new connection after the last failed one.
    pub(super) outage: Duration,
    /// Each new connection's start in milliseconds, negative before the cut, and whether it succeeded.
    pub(super) attempts: Vec<(f64, bool)>,
    /// New connections that failed.
    pub(super) failed: usize,
    /// Held connections to pods on other nodes that survived.
    pub(super) survived: Share,
    /// Held connections to the lost pod that were reset.
    pub(super) reset: Share,
    /// Until the last of those resets.
    pub(super) last_reset: Duration,
}

/// A count out of a total.
pub(super) struct Share {
    pub(super) count: usize,
    pub(super) total: usize,
}

/// A time axis from one step before the power cut to four steps after it.
struct Axis {
    /// In milliseconds.
    step: f64,
}

impl Axis {
    /// Chooses a multiple of 200 ms as the step, so that the last step shows the recovered state.
    fn fitting(recovery: Duration) -> Self {
        Self {
            step: (millis(recovery) / 600.0).ceil().max(1.0) * 200.0,
        }
    }

    fn x(&self, millis: f64) -> f64 {
        LEFT + (millis / self.step + 1.0) * (RIGHT - LEFT) / 5.0
    }
}

/// Returns a static SVG document with its own background, for light and dark pages.
pub(super) fn draw(run: &Failover) -> String {
    let axis = Axis::fitting(run.takeover.max(run.outage));
    let title = format!("Failover of {} when its node loses power", run.address);
    let (moved, lost) = caption(run);
    [
        r#"<svg xmlns="http://www.w3.org/2000/svg" width="800" height="220" viewBox="0 0 800 220""#.to_owned(),
        r#"  role="img" aria-labelledby="title desc" font-family="Helvetica, Arial, sans-serif" font-size="13">"#
            .to_owned(),
        format!(r#"<title id="title">{}</title>"#, escape(&title)),
        format!(r#"<desc id="desc">{} {}</desc>"#, escape(&moved), escape(&lost)),
        format!(r##"<rect x="0.5" y="0.5" width="799" height="219" rx="6" fill="{WHITE}" stroke="#d1d9e0"/>"##),
        format!(r#"<text x="16" y="25" font-size="15" font-weight="bold" fill="{INK}">{}</text>"#, escape(&title)),
        gap(run, &axis),
        owners(run, &axis),
        attempts(run, &axis),
        held(run, &axis),
        ticks(&axis),
        text((16.0, 189), "start", INK, &moved),
        text((16.0, 207), "start", MUTED, &lost),
        "</svg>\n".to_owned(),
    ]
    .join("\n")
}

/// The main result, and the fate of the connections that the lost node served.
fn caption(run: &Failover) -> (String, String) {
    let moved = format!(
        "The address moved from {} to {} in {} ms. New connections that failed: {}. \
         Held connections that survived: {} of {}.",
        run.old_owner,
        run.new_owner,
        run.takeover.as_millis(),
        run.failed,
        run.survived.count,
        run.survived.total
    );
    let lost = format!(
        "Not shown: {} of {} connections to the pod on {} itself were reset within {} ms.",
        run.reset.count,
        run.reset.total,
        run.old_owner,
        run.last_reset.as_millis()
    );
    (moved, lost)
}

/// The power cut, and the period in which new connections failed.
fn gap(run: &Failover, axis: &Axis) -> String {
    let cut = axis.x(0.0);
    let label = match run.failed {
        0 => "no new connection failed".to_owned(),
        _ => format!("new connections failed for {} ms", run.outage.as_millis()),
    };
    [
        rect((cut, axis.x(millis(run.outage))), 56, 90, "#ffebe9"),
        rect((cut - 2.0, cut), 38, 108, INK),
        text(
            (cut - 8.0, 50),
            "end",
            INK,
            &format!("{} loses power", run.old_owner),
        ),
        text((cut + 6.0, 50), "start", RED, &label),
    ]
    .join("\n")
}

fn owners(run: &Failover, axis: &Axis) -> String {
    [
        lane_name(OWNER_LANE, "Node that answers"),
        bar((LEFT, axis.x(0.0) - 2.0), OWNER_LANE, MUTED, &run.old_owner),
        bar(
            (axis.x(millis(run.takeover)), RIGHT),
            OWNER_LANE,
            BLUE,
            &run.new_owner,
        ),
    ]
    .join("\n")
}

/// One mark per new connection, and the legend.
fn attempts(run: &Failover, axis: &Axis) -> String {
    let marks = run.attempts.iter().filter_map(|&(started, succeeded)| {
        let x = axis.x(started);
        (LEFT..=RIGHT)
            .contains(&x)
            .then(|| mark(x, ATTEMPT_LANE + 10, succeeded))
    });
    [
        lane_name(ATTEMPT_LANE, "New connections"),
        format!(
            "<g id=\"attempts\">\n{}\n</g>",
            marks.collect::<Vec<_>>().join("\n")
        ),
        mark(RIGHT - 136.0, 46, true),
        text((RIGHT - 127.0, 50), "start", MUTED, "succeeded"),
        mark(RIGHT - 42.0, 46, false),
        text((RIGHT - 33.0, 50), "start", MUTED, "failed"),
    ]
    .join("\n")
}

fn held(run: &Failover, axis: &Axis) -> String {
    let Share { count, total } = run.survived;
    let color = if count == total { GREEN } else { RED };
    let label = format!("{count} of {total} connections to pods on other nodes stayed open");
    [
        lane_name(HELD_LANE, "Held connections"),
        rect((LEFT, RIGHT), HELD_LANE, 20, color),
        text(
            (axis.x(0.0).midpoint(RIGHT), HELD_LANE + 15),
            "middle",
            WHITE,
            &label,
        ),
    ]
    .join("\n")
}

fn ticks(axis: &Axis) -> String {
    let mut parts = vec![rect((LEFT, RIGHT), 146, 1, MUTED)];
    for index in -1..=4 {
        let time = f64::from(index) * axis.step;
        let x = axis.x(time);
        parts.push(rect((x - 0.5, x + 0.5), 146, 5, MUTED));
        parts.push(text((x, 164), "middle", MUTED, &format!("{time:.0} ms")));
    }
    parts.join("\n")
}

/// A dot or a cross, so that the difference does not depend on color.
fn mark(x: f64, y: u32, succeeded: bool) -> String {
    if succeeded {
        format!(r#"<circle cx="{x:.1}" cy="{y}" r="4" fill="{GREEN}"/>"#)
    } else {
        format!(r#"<path d="M{x:.1} {y}m-4 -4l8 8m0 -8l-8 8" stroke="{RED}" stroke-width="2"/>"#)
    }
}

fn lane_name(top: u32, name: &str) -> String {
    text((16.0, top + 15), "start", INK, name)
}

fn bar((from, to): (f64, f64), top: u32, color: &str, label: &str) -> String {
    let label = text((from.midpoint(to), top + 15), "middle", WHITE, label);
    format!("{}\n{label}", rect((from, to), top, 20, color))
}

fn rect((from, to): (f64, f64), top: u32, height: u32, color: &str) -> String {
    let width = to - from;
    format!(r#"<rect x="{from:.1}" y="{top}" width="{width:.1}" height="{height}" fill="{color}"/>"#)
}

fn text((x, y): (f64, u32), anchor: &str, color: &str, content: &str) -> String {
    let content = escape(content);
    format!(r#"<text x="{x:.1}" y="{y}" text-anchor="{anchor}" fill="{color}">{content}</text>"#)
}

fn escape(content: &str) -> String {
    content
        .replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
}

fn millis(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1000.0
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A new connection every 20 ms from -990 ms to 4990 ms. Those that start during the outage fail.
    fn failover(outage: u32) -> Failover {
        let starts = (-50..250).map(|index| f64::from(index * 20 + 10));
        let attempts: Vec<_> = starts
            .map(|at| (at, !(0.0..f64::from(outage)).contains(&at)))
            .collect();
        Failover {
            address: [192, 0, 2, 200].into(),
            old_owner: "n1".to_owned(),
            new_owner: "n3".to_owned(),
            takeover: Duration::from_millis(150),
            outage: Duration::from_millis(outage.into()),
            failed: attempts.iter().filter(|(_, succeeded)| !succeeded).count(),
            attempts,
            survived: Share { count: 19, total: 19 },
            reset: Share { count: 10, total: 11 },
            last_reset: Duration::from_millis(6400),
        }
    }

    /// The numbers of dots and crosses in the lane of new connections.
    fn marks(svg: &str) -> (usize, usize) {
        let (_, rest) = svg.split_once(r#"<g id="attempts">"#).expect("the lane");
        let (lane, _) = rest.split_once("</g>").expect("the end of the lane");
        (lane.matches("<circle").count(), lane.matches("<path").count())
    }

    #[test]
    fn draws_measurements_to_scale() {
        let svg = draw(&failover(200));
        assert_eq!(marks(&svg), (40, 10));
        for expected in [
            "from n1 to n3 in 150 ms",
            "failed for 200 ms",
            "that failed: 10.",
            "19 of 19 connections to pods on other nodes",
            "10 of 11 connections to the pod on n1 itself were reset within 6400 ms",
            // The cut is at 282 px, and 200 ms are 122 px.
            r#"<rect x="282.0" y="56" width="122.0""#,
            r#"<rect x="373.5" y="62" width="396.5""#,
            r#"<path d="M288.1 100"#,
        ] {
            assert!(svg.contains(expected), "{expected} is missing: {svg}");
        }
    }

    #[test]
    fn extends_axis_to_show_a_slow_recovery() {
        let svg = draw(&failover(1000));
        assert_eq!(marks(&svg), (50, 50));
        assert!(svg.contains(">1600 ms<"), "{svg}");
    }

    #[test]
    fn escapes_node_names() {
        let mut run = failover(200);
        run.old_owner = "<a&b>".to_owned();
        let svg = draw(&run);
        assert!(svg.contains("&lt;a&amp;b&gt;") && !svg.contains("<a&b>"), "{svg}");
    }
}
