// A table that can be sorted and filtered. Only the rows in sight are elements, so their number does not matter.
//
// A column has a `title`, a `key` of the rows to sort by, and may have `show`, which makes the content of a cell of
// that value and its row; a `style`; and `from`, the width of the table in pixels below which it is left out. A click on
// a row shows all of them.

import { element, fill } from "./text.js";

/** As `--row` in the style sheet. */
const ROW_HEIGHT = 36;
/** Rows beyond each edge, for fast scrolling. */
const SPARE_ROWS = 8;

const collator = new Intl.Collator(undefined, { numeric: true });

function compare(one, other) {
  return typeof one === "string" ? collator.compare(one, other) : (one ?? -1) - (other ?? -1);
}

function content(column, row) {
  return [column.show ? column.show(row[column.key], row) : String(row[column.key])].flat();
}

export class Table {
  #box;
  #details;
  #list = null;
  #columns = [];
  #rows = [];
  #rowElements = new Map();
  #above = element("tr");
  #below = element("tr");

  constructor(box, details) {
    this.#box = box;
    this.#details = details;
    for (const spacer of [this.#above, this.#below]) spacer.setAttribute("aria-hidden", "true");
    box.querySelector("tbody").append(this.#above, this.#below);
    box.addEventListener("scroll", () => this.#drawRows(), { passive: true });
    window.addEventListener("resize", () => this.#list && this.#draw());
  }

  /** Shows the `rows` of a list that have the text `filter`, in its `order`. Returns how many those are. */
  show(list, filter) {
    if (list !== this.#list) this.#box.scrollTop = 0;
    this.#list = list;
    const sought = filter.trim().toLowerCase();
    const matches = (row) => list.searched.some((key) => String(row[key]).toLowerCase().includes(sought));
    this.#rows = sought ? list.rows.filter(matches) : [...list.rows];
    this.#sort();
    return this.#rows.length;
  }

  #sort() {
    const { key, sign } = this.#list.order;
    this.#rows.sort((one, other) => sign * compare(one[key], other[key]) || compare(one.id, other.id));
    this.#draw();
  }

  #draw() {
    const columns = this.#list.columns.filter((column) => (column.from ?? 0) <= this.#box.offsetWidth);
    if (columns.length !== this.#columns.length || columns.some((column, at) => column !== this.#columns[at])) {
      this.#columns = columns;
      this.#box.querySelector("thead").replaceChildren(element("tr", "", ...columns.map((it) => this.#heading(it))));
      this.#rowElements.forEach((line) => line.remove());
      this.#rowElements.clear();
    }
    const { key, sign } = this.#list.order;
    this.#box.querySelectorAll("th").forEach((heading, at) => {
      if (columns[at].key === key) heading.setAttribute("aria-sort", sign > 0 ? "ascending" : "descending");
      else heading.removeAttribute("aria-sort");
    });
    this.#box.querySelector("table").setAttribute("aria-rowcount", this.#rows.length + 1);
    this.#drawRows();
  }

  #heading({ title, key, style = "" }) {
    const button = element("button", "", title);
    button.addEventListener("click", () => {
      const { order } = this.#list;
      this.#list.order = { key, sign: order.key === key ? -order.sign : style.includes("number") ? -1 : 1 };
      this.#box.scrollTop = 0;
      this.#sort();
    });
    return element("th", style, button);
  }

  #drawRows() {
    const inSight = Math.ceil(window.innerHeight / ROW_HEIGHT) + 2 * SPARE_ROWS;
    const scrolled = Math.floor(this.#box.scrollTop / ROW_HEIGHT) - SPARE_ROWS;
    const first = Math.max(0, Math.min(scrolled, this.#rows.length - inSight));
    const end = Math.min(this.#rows.length, first + inSight);
    this.#above.style.height = `${first * ROW_HEIGHT}px`;
    this.#below.style.height = `${(this.#rows.length - end) * ROW_HEIGHT}px`;
    // Elements stay with their places, which keeps focus and selection over an update.
    for (const [place, line] of this.#rowElements) {
      if (place < first || place >= end) {
        line.remove();
        this.#rowElements.delete(place);
      }
    }
    for (let place = first, before = this.#above; place < end; before = this.#rowElements.get(place++)) {
      if (!this.#rowElements.has(place)) {
        this.#rowElements.set(place, this.#line(place));
        before.after(this.#rowElements.get(place));
      }
      const { cells } = this.#rowElements.get(place);
      this.#columns.forEach((column, at) => fill(cells[at], ...content(column, this.#rows[place])));
    }
  }

  #line(place) {
    const line = element("tr", "", ...this.#columns.map((column) => element("td", column.style)));
    line.tabIndex = 0;
    line.setAttribute("aria-rowindex", place + 2);
    line.addEventListener("click", () => getSelection().isCollapsed && this.#describe(this.#rows[place]));
    line.addEventListener("keydown", (event) => {
      if (event.key !== "Enter") return;
      // The key would go on to the button that closes the details.
      event.preventDefault();
      this.#describe(this.#rows[place]);
    });
    return line;
  }

  #describe(row) {
    const pair = (column) => [element("dt", "", column.title), element("dd", "", ...content(column, row))];
    this.#details.querySelector("dl").replaceChildren(...this.#list.columns.flatMap(pair));
    this.#details.showModal();
  }
}
