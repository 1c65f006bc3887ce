// A chart of lines over the last minutes. Its legend has the newest values, or those under the pointer.

import { colored, duration, element, fill, legendItem } from "./text.js";

/** The time axis grows through these lengths, in seconds. */
const SPANS = [30, 60, 120, 300];
const MARGIN = { left: 48, right: 2, top: 8, bottom: 20 };
/** More lines than this have no shade below them. */
const SHADED_MAX = 4;

function shape(tag, attributes, text = "") {
  const made = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) made.setAttribute(name, value);
  made.textContent = text;
  return made;
}

/** The least round number that is not below a value, and whose half is round too. */
function ceiling(value) {
  const power = 10 ** Math.floor(Math.log10(value));
  return power * [1, 2, 3, 4, 6, 8, 10].find((factor) => factor * power >= value * 0.999);
}

export class Chart {
  #points = [];
  #pointer = null;
  #svg = shape("svg", { "aria-hidden": "true" });
  #legend = element("ul", "legend");
  #format;
  #least;

  /** The axis of values reaches at least to `least`. */
  constructor(figure, format, least) {
    this.#format = format;
    this.#least = least;
    figure.append(this.#svg, this.#legend);
    const point = (x) => {
      this.#pointer = x;
      this.#draw();
    };
    this.#svg.addEventListener("pointermove", (event) => point(event.clientX - this.#svg.getBoundingClientRect().left));
    this.#svg.addEventListener("pointerleave", () => point(null));
    new ResizeObserver(() => this.#draw()).observe(figure);
  }

  /** `values` is a map from the names of lines. One that it lacks, or that is NaN, has a gap. */
  add(values) {
    const seconds = Date.now() / 1000;
    this.#points = this.#points.filter((point) => point.seconds <= seconds && seconds - point.seconds <= SPANS.at(-1));
    this.#points.push({ seconds, values });
    this.#draw();
  }

  #draw() {
    const { width, height } = this.#svg.getBoundingClientRect();
    if (width === 0) return;
    const points = this.#points;
    const now = points.at(-1)?.seconds ?? 0;
    const span = SPANS.find((length) => now - (points[0]?.seconds ?? 0) <= length);
    const largest = (most, point) => Math.max(most, ...[...point.values.values()].filter(Number.isFinite));
    const top = ceiling(points.reduce(largest, this.#least));
    const [left, right, floor] = [MARGIN.left, width - MARGIN.right, height - MARGIN.bottom];
    const x = (point) => right - ((now - point.seconds) / span) * (right - left);
    const y = (value) => floor - (value / top) * (floor - MARGIN.top);

    const shapes = [0, top / 2, top].flatMap((value) => [
      shape("line", { class: "grid", x1: left, x2: right, y1: y(value), y2: y(value) }),
      shape("text", { x: left - 6, y: y(value) + 4, "text-anchor": "end" }, this.#format(value)),
    ]);
    const names = [...new Set(points.flatMap((point) => [...point.values.keys()]))];
    names.forEach((name, index) => {
      const runs = [[]];
      for (const point of points) {
        const value = point.values.get(name);
        if (Number.isFinite(value)) runs.at(-1).push([x(point).toFixed(1), y(value).toFixed(1)]);
        else runs.push([]);
      }
      const drawn = runs.filter((run) => run.length > 0);
      // The step of no length makes a dot of a single value.
      const line = drawn.map((run) => `M${run.join("L")}h0`).join("");
      const area = drawn.map((run) => `M${run[0][0]},${floor}L${run.join("L")}V${floor}`).join("");
      if (names.length <= SHADED_MAX) shapes.push(colored(shape("path", { class: "area", d: area }), index));
      shapes.push(colored(shape("path", { class: "line", d: line }), index));
    });

    let shown = points.at(-1);
    if (shown && this.#pointer !== null) {
      const distance = (point) => Math.abs(x(point) - this.#pointer);
      shown = points.reduce((nearest, point) => (distance(point) < distance(nearest) ? point : nearest));
      shapes.push(shape("line", { class: "cursor", x1: x(shown), x2: x(shown), y1: MARGIN.top, y2: floor }));
    }
    const label = (at, anchor, text) => shape("text", { x: at, y: height - 4, "text-anchor": anchor }, text);
    shapes.push(label(left, "start", `−${duration(span)}`), label((left + right) / 2, "middle", `−${duration(span / 2)}`));
    this.#svg.replaceChildren(...shapes, label(right, "end", "now"));
    fill(this.#legend, ...names.map((name, index) => legendItem(index, name, this.#format(shown.values.get(name)))));
  }
}
