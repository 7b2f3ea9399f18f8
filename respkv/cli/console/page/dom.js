// Elements, questions and numbers. Texts from the cluster only ever become text nodes or attributes, never markup.

const SVG = new Set(["svg", "g", "path", "circle", "rect", "line", "text", "title"]);

export const find = (id) => document.getElementById(id);

export function make(tag, attributes = {}, ...children) {
  const element = SVG.has(tag) ? document.createElementNS("http://www.w3.org/2000/svg", tag) : document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) {
    if (name.startsWith("on")) element.addEventListener(name.slice(2), value);
    else if (value !== false && value != null) element.setAttribute(name, value === true ? "" : value);
  }
  element.append(...children.filter((child) => child != null));
  return element;
}

export function setText(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

// Asks before a change. Cancel has the focus, so a second Enter changes nothing.
export function confirmed({ question, effect, warning = "", answer }) {
  const dialog = find("question");
  setText(find("question-title"), question);
  setText(find("question-effect"), effect);
  setText(find("question-warning"), warning);
  setText(dialog.querySelector("[value=yes]"), answer);
  dialog.showModal();
  return new Promise((resolve) => {
    // Not "close": that event comes later, perhaps after the next question was asked.
    dialog.onsubmit = (event) => resolve(event.submitter.value === "yes");
    dialog.oncancel = () => resolve(false);
  });
}

// Replaces the children only if the items have changed, so that selected text stays selected.
export function showList(place, items, makeChild) {
  const shown = JSON.stringify(items);
  if (place.shown === shown) return;
  place.shown = shown;
  place.replaceChildren(...items.map(makeChild));
}

function scaled(value, step, units) {
  let place = 0;
  while (value >= step - 0.5 && place < units.length - 1) [value, place] = [value / step, place + 1];
  const decimals = place === 0 ? (value < 10 && value % 1 ? 1 : 0) : value < 10 ? 1 : 0;
  return value.toFixed(decimals) + units[place];
}

const orDash = (format) => (value) => value == null ? "–" : format(value);
export const count = orDash((value) => scaled(value, 1000, ["", "k", "M", "G"]));
export const bytes = orDash((value) => scaled(value, 1024, [" B", " KiB", " MiB", " GiB", " TiB"]));
export const milliseconds = orDash((value) => `${value < 10 ? value.toFixed(1) : value.toFixed(0)} ms`);
export const clock = (unix_s) => new Date(unix_s * 1000).toLocaleTimeString("en-GB", { timeStyle: "medium" });
export const lag = orDash((value) => value < 1000 ? `${value.toFixed(0)} ms` : `${(value / 1000).toFixed(value < 10000 ? 1 : 0)} s`);
export const percent = orDash((ratio) => {
  const value = ratio * 100;
  return `${value === 0 ? "0" : value < 0.1 ? "< 0.1" : value < 10 ? value.toFixed(1) : value.toFixed(0)} %`;
});
