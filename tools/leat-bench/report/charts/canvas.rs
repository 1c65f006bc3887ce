//! What charts are drawn with: shapes and text, and their colours in a light and a dark theme.

use svg::Document;
use svg::node::Node;
use svg::node::element::{Circle, Group, Line, Rectangle, Style, Text, Title};

use crate::report::Report;
use crate::report::text::plain;

/// The width of every chart: about that of a page on GitHub.
pub(super) const WIDTH: f64 = 920.0;

/// The room at the left and right edges.
pub(super) const MARGIN: f64 = 20.0;

/// Where the legend is, from the top.
pub(super) const LEGEND_Y: f64 = 76.0;

/// The classes that give the two servers their colours.
pub(super) const SIDES: [&str; 2] = ["a", "b"];

/// An image follows the browser's theme, which need not be that of the page around it. With a background of its own
/// it is legible either way. Blue and orange differ for the colour-blind too.
const STYLE: &str = "
text{font:13px -apple-system,'Segoe UI',Helvetica,Arial,sans-serif;fill:#1f2328}
.title{font-size:18px}.title,.bold{font-weight:600}.small{font-size:12px}.end{text-anchor:end}.mid{text-anchor:middle}
.card{fill:#fff;stroke:#d1d9e0}.band{fill:#f6f8fa}.grid{stroke:#d1d9e0}.ink{stroke:#1f2328}.muted{fill:#59636e}
.a{fill:#2f81f7;stroke:#2f81f7}.b{fill:#e16f24;stroke:#e16f24}.tie{fill:#8c959f;stroke:#8c959f}
.hollow{fill:#fff}.thick{stroke-width:2}.dashed{stroke-dasharray:4 4}.pale{fill-opacity:.3}
@media (prefers-color-scheme:dark){
text{fill:#f0f6fc}.card{fill:#0d1117;stroke:#3d444d}.band{fill:#151b23}.grid{stroke:#3d444d}.ink{stroke:#f0f6fc}
.muted{fill:#9198a1}.hollow{fill:#0d1117}
}
";

/// A position: from the left, and from the top.
pub(super) type Point = (f64, f64);

/// A chart that is being drawn.
pub(super) struct Canvas {
    title: String,
    shapes: Group,
}

impl Canvas {
    /// With its title, and a line below it that says how to read it.
    pub(super) fn new(title: &str, subtitle: &str) -> Canvas {
        let mut canvas = Canvas { title: plain(title), shapes: Group::new() };
        canvas.text((MARGIN, 28.0), "title", title);
        canvas.text((MARGIN, 50.0), "muted", subtitle);
        canvas
    }

    /// Text whose middle is at the height of the point.
    pub(super) fn text(&mut self, (x, y): Point, class: &str, text: &str) {
        self.shapes.append(Text::new(plain(text)).set("class", class).set("x", tenths(x)).set("y", tenths(y + 4.5)));
    }

    pub(super) fn line(&mut self, from: Point, to: Point, class: &str) {
        let line = Line::new().set("class", class).set("x1", tenths(from.0)).set("y1", tenths(from.1));
        self.shapes.append(line.set("x2", tenths(to.0)).set("y2", tenths(to.1)));
    }

    /// A horizontal bar between two positions, in either order.
    pub(super) fn bar(&mut self, [from, to]: [f64; 2], y: f64, height: f64, class: &str) {
        let bar =
            Rectangle::new().set("class", class).set("x", tenths(from.min(to))).set("y", tenths(y - height / 2.0));
        self.shapes.append(bar.set("width", tenths((to - from).abs())).set("height", height));
    }

    /// A point of a server: round for the first and square for the second, so that colour is not all they differ in.
    pub(super) fn marker(&mut self, (x, y): Point, side: usize, class: &str) {
        let class = format!("{} thick {class}", SIDES[side]);
        if side == 0 {
            self.shapes.append(Circle::new().set("class", class).set("cx", tenths(x)).set("cy", tenths(y)).set("r", 4));
        } else {
            self.bar([x - 3.5, x + 3.5], y, 7.0, &class);
        }
    }

    /// The text of an entry in a legend, whose symbol is at the point. Returns where the next symbol goes.
    pub(super) fn legend(&mut self, (x, y): Point, text: &str) -> f64 {
        self.text((x + 12.0, y), "small", text);
        // The viewer chooses the font, so the width is a guess on the wide side.
        x + 40.0 + 6.4 * text.chars().count() as f64
    }

    /// Begins the legend with the marker of each server. Returns where the next symbol goes.
    pub(super) fn legend_of_servers(&mut self, report: &Report) -> f64 {
        let mut x = MARGIN + 5.0;
        for (side, server) in report.servers.iter().enumerate() {
            self.marker((x, LEGEND_Y), side, "");
            x = self.legend((x, LEGEND_Y), &server.label);
        }
        x
    }

    /// The document, with these lines of small print below `y`. It states its conditions, because a chart is
    /// also shown without the page.
    pub(super) fn finish(mut self, mut y: f64, notes: Vec<String>, report: &Report) -> String {
        for note in notes.into_iter().chain(report.unrest()).chain([report.machine()]) {
            y += 18.0;
            self.text((MARGIN, y), "small muted", &note);
        }
        let height = y + 22.0;
        let card = Rectangle::new().set("class", "card").set("x", 0.5).set("y", 0.5).set("rx", 6);
        let document = Document::new()
            .set("viewBox", (0.0, 0.0, WIDTH, height))
            .set("width", WIDTH)
            .set("height", height)
            .set("role", "img")
            .add(Title::new(self.title))
            .add(Style::new(STYLE))
            .add(card.set("width", WIDTH - 1.0).set("height", height - 1.0))
            .add(self.shapes);
        format!("{document}\n")
    }
}

fn tenths(position: f64) -> f64 {
    (position * 10.0).round() / 10.0
}
