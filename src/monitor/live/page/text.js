// Numbers as people read them, and elements whose content is never taken for markup.

export const NOTHING = "–";

const grouped = new Intl.NumberFormat("en-US", { maximumFractionDigits: 0 });

/** Makes a format show a dash where there is no number. */
function ofNumbers(format) {
  return (value) => (Number.isFinite(value) ? format(value) : NOTHING);
}

/** Three significant digits, with the largest of the units that fits. */
function scaled(value, step, units) {
  let unit = 0;
  for (; value >= 999.5 && unit < units.length - 1; unit++) value /= step;
  return `${value < 1 ? Number(value.toFixed(2)) : Number(value.toPrecision(3))}${units[unit]}`;
}

export const exact = ofNumbers((value) => grouped.format(value));
export const short = ofNumbers((value) => scaled(value, 1000, ["", "k", "M", "G", "T", "P", "E"]));
export const bytes = ofNumbers((value) => scaled(value, 1024, [" B", " KiB", " MiB", " GiB", " TiB", " PiB", " EiB"]));
export const micros = ofNumbers((value) => (value === 0 ? "0" : scaled(value, 1000, [" µs", " ms", " s"])));
export const percent = ofNumbers((value) => `${Number(value.toFixed(value < 10 ? 1 : 0))}%`);

/** The two largest units of a time. */
export function duration(seconds) {
  const whole = Math.floor(seconds);
  const parts = [[whole / 86400, "d"], [(whole / 3600) % 24, "h"], [(whole / 60) % 60, "m"], [whole % 60, "s"]];
  const first = parts.findIndex(([count]) => count >= 1);
  const shown = first < 0 ? [] : parts.slice(first, first + 2).filter(([count]) => count >= 1);
  return shown.map(([count, unit]) => `${Math.floor(count)}${unit}`).join(" ") || "0s";
}

/** Children that are strings become text. */
export function element(tag, className, ...children) {
  const made = document.createElement(tag);
  if (className) made.className = className;
  made.append(...children);
  return made;
}

/** `tone` is good, warn, bad or empty. */
export function badge(tone, text) {
  return element("span", `badge ${tone}`, text);
}

/** Leaves an element alone if it has this content already, so that what is selected in it stays so. */
export function fill(parent, ...children) {
  const nodes = children.map((child) => (typeof child === "string" ? document.createTextNode(child) : child));
  const present = parent.childNodes;
  if (nodes.length !== present.length || nodes.some((node, at) => !node.isEqualNode(present[at]))) {
    parent.replaceChildren(...nodes);
  }
}

/** Gives an element the colour of the series with this number. */
export function colored(target, index) {
  target.style.setProperty("--color", `var(--c${index % 8})`);
  return target;
}

export function legendItem(index, name, value) {
  return colored(element("li", "", name, element("b", "", value)), index);
}

/** A server of a group, as the documents describe it. */
export function serverBadge([name, state, lag], leader) {
  if (state === "offline") return badge("bad", `${name} offline`);
  if (name === leader) return badge("good", `★ ${name}`);
  return state === "behind" ? badge("warn", `${name} ${short(lag)} behind`) : badge("", name);
}
