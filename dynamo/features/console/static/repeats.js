// Drops the input that repeats an action by accident: the second click of a double click, and a held key.

/** @type {EventTarget | null} What the first click of a series has hit. */
let firstTarget = null;

/**
 * Drop a further click on a button or link, or on whatever the first click has put under the pointer, such as a dialog.
 * @param {MouseEvent} event
 */
function dropRepeatedClick(event) {
  const target = /** @type {Element} */ (event.target);
  if (event.detail <= 1) firstTarget = target;
  else if (target !== firstTarget || (target.closest("button, a") && !target.closest(".pager"))) drop(event);
}

/** @param {KeyboardEvent} event */
function dropHeldKey(event) {
  const target = /** @type {Element} */ (event.target);
  if (event.repeat && ["Enter", "Escape"].includes(event.key) && !target.matches("textarea")) drop(event);
}

/** @param {Event} event */
function drop(event) {
  event.preventDefault();
  event.stopImmediatePropagation();
}

/** Drop accidental repeats on the whole page from now on. */
export function dropRepeats() {
  addEventListener("mousedown", dropRepeatedClick, {capture: true});
  addEventListener("click", dropRepeatedClick, {capture: true});
  addEventListener("keydown", dropHeldKey, {capture: true});
}
