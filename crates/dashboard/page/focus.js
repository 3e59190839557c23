// Keeps the keyboard focus in the page when rendering removes or hides the focused element.
//
// A view is rendered from scratch whenever its URL changes, so most actions replace the control that started them.
// The focus then moves to the replacement. Until that appears, it rests on the enclosing section or on the heading.

/** Buttons that write are excluded, so that a repeated key press cannot confirm something that the user has not seen. */
const CONTROLS = ":is(a[href], button, input, select, textarea, summary):not(.primary, .danger)";

export function keepFocusIn(root) {
  /** The control that was focused last, or null if the user has clicked elsewhere since. */
  let last = null;
  /** The element that holds the focus on behalf of that control. */
  let placeholder = null;

  function remember({ target }) {
    if (target === placeholder) return;
    last = { identity: identityOf(target), view: currentView(), section: target.closest("section") };
  }

  function restore() {
    const active = document.activeElement;
    const hasFocus = active !== document.body && active !== placeholder && isVisible(active);
    if (!last || hasFocus) return;
    const control = replacementFor(last, root) ?? root.querySelector(".login [autofocus]");
    if (control) {
      control.focus({ preventScroll: true });
      return;
    }
    placeholder = [last.section, root.querySelector("main h1"), root.querySelector("main")].find(isVisible);
    placeholder?.setAttribute("tabindex", "-1");
    placeholder?.focus({ preventScroll: true });
  }

  root.addEventListener("focusin", remember);
  document.addEventListener("pointerdown", () => (last = null));
  // A user who tabs out to the browser's own controls must not be pulled back. The next key in the page resumes.
  document.addEventListener("keydown", (event) => {
    if (event.key === "Tab") last = null;
    else if (root.contains(event.target)) remember(event);
  });
  new MutationObserver(restore).observe(root, { childList: true, subtree: true });
}

/** The only control that matches, in the same view. With several matches, the focus could land in the wrong row. */
function replacementFor({ identity, view }, root) {
  if (view !== currentView()) return null;
  const matches = [...root.querySelectorAll(CONTROLS)].filter((control) => identityOf(control) === identity);
  return matches.length === 1 && isVisible(matches[0]) ? matches[0] : null;
}

function identityOf(element) {
  const label = element.name || element.getAttribute("aria-label") || element.title || element.textContent.trim();
  return `${element.tagName} ${label}`;
}

const currentView = () => location.hash.split("?")[0];
const isVisible = (element) => Boolean(element?.checkVisibility());
