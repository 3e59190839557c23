// Builds and updates elements. Strings always become text, never markup.

export const $ = (id) => document.getElementById(id);
export const h = (tag, attributes, ...children) => fill(document.createElement(tag), attributes, children);
export const svg = (tag, attributes, ...children) =>
  fill(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);
export const button = (label, onclick, attributes) => h("button", { onclick, ...attributes }, label);

export const termClass = (term) => (term === 0 ? "term-none" : `term-${(term - 1) % 6}`);
export const seconds = (millis) => `${(millis / 1000).toFixed(2)} s`;

function fill(element, attributes, children) {
  set(element, attributes);
  element.append(...present(children));
  return element;
}

const present = (children) => [children].flat(Infinity).filter((child) => child || child === 0);

/** Sets the attributes that have changed. Functions become handlers. */
export function set(element, attributes) {
  for (const [name, value] of Object.entries(attributes)) {
    if (typeof value === "function") element[name] = value;
    else if (element.getAttribute(name) !== String(value)) element.setAttribute(name, value);
  }
}

export function setText(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

const drawn = new WeakMap();

/** Rebuilds the children if `data` has changed, and then returns true. The focus stays in the element. */
export function redraw(element, data, build) {
  const signature = JSON.stringify(data);
  if (drawn.get(element) === signature) return false;
  drawn.set(element, signature);
  const controls = () => [...element.querySelectorAll("button, a, input, select")];
  const focused = controls().indexOf(document.activeElement);
  element.replaceChildren(...present(build()));
  if (focused >= 0) (controls()[focused] ?? element).focus({ preventScroll: true });
  return true;
}

/** Keeps one child for each item. A child lives as long as its key, so it keeps its focus and its clicks. */
export function reconcile(parent, items, keyOf, create, update) {
  const keys = items.map((item) => String(keyOf(item)));
  const kept = new Map();
  for (const child of [...parent.children]) {
    if (keys.includes(child.dataset.key)) kept.set(child.dataset.key, child);
    else child.remove();
  }
  items.forEach((item, place) => {
    const child = kept.get(keys[place]) ?? create(item);
    set(child, { "data-key": keys[place] });
    if (parent.children[place] !== child) parent.insertBefore(child, parent.children[place] ?? null);
    update?.(child, item, place);
  });
}

/** The parts of a lesson's text, which has **bold** words and `code`. */
export function prose(text) {
  return text.split(/(\*\*.+?\*\*|`.+?`)/).map((part, place) => {
    if (place % 2 === 0) return part;
    return part[0] === "`" ? h("code", {}, part.slice(1, -1)) : h("strong", {}, part.slice(2, -2));
  });
}

let toastTimer;

/** Shows a message for a few seconds. An empty one hides it. */
export function toast(text) {
  $("toast").textContent = text;
  clearTimeout(toastTimer);
  toastTimer = setTimeout(() => ($("toast").textContent = ""), 3000 + 50 * text.length);
}

export function showDialog(title, ...children) {
  $("dialog-title").textContent = title;
  $("dialog-body").replaceChildren(...present(children));
  $("dialog").showModal();
}

/** Reads a setting, after storing `value` if there is one. */
export function remembered(name, value) {
  try {
    if (value) localStorage.setItem(`quorate-lab:${name}`, value);
    return localStorage.getItem(`quorate-lab:${name}`);
  } catch {
    // The browser forbids storage.
    return value;
  }
}
