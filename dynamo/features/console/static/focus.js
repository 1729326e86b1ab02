// Keeps the keyboard's focus near the user's last action, when its element is removed, hidden or disabled.

const CONTROLS = "a[href], button, summary, [tabindex]";
/** Parts that open above or beside the page. When one closes, the focus returns to where it came from. */
const LAYERS = "dialog, section.details";
const PLACES_MAX = 8;

/**
 * @typedef {object} Place Where an element was when it got the focus.
 * @property {HTMLElement} element
 * @property {HTMLElement | null} layer
 * @property {{parent: HTMLElement, index: number}[]} path Its ancestors, the nearest first, with the child that led to it.
 */

/** @type {Place[]} The last place in each layer, the latest last. */
let places = [];
/** @type {HTMLElement | null} The element that holds the focus in place of a lost one, until the user goes on. */
let standIn = null;
let usesKeyboard = false;
let isWaiting = false;

/** @param {Element} element */
const isUsable = element => element !== document.body && element.checkVisibility() && !element.matches(":disabled");

const hasFocus = () => isUsable(document.activeElement ?? document.body);

/** @param {HTMLElement} element */
function remember(element) {
  const path = [];
  for (let child = element; child.parentElement && child !== document.body; child = child.parentElement) {
    path.push({parent: child.parentElement, index: [...child.parentElement.children].indexOf(child)});
  }
  const layer = /** @type {HTMLElement | null} */ (element.closest(LAYERS));
  places = [...places.filter(place => place.layer !== layer), {element, layer, path}].slice(-PLACES_MAX);
  standIn = null;
}

/**
 * Return the control that has taken the position of a lost one, or else the next or the previous one.
 * @param {Place} place
 */
function findNeighbor({element, path}) {
  // The next control could be pressed by mistake, and a disabled one often returns.
  if (element.checkVisibility()) return element.parentElement;
  for (const {parent, index} of path) {
    if (parent.matches("main, body")) break;
    const children = [...parent.children];
    for (const child of [...children.slice(index), ...children.slice(0, index).reverse()]) {
      const controls = [child, ...child.querySelectorAll("*")].filter(each => each.matches(CONTROLS) && isUsable(each));
      if (controls.length) return controls.find(each => each.tagName === element.tagName) ?? controls[0];
    }
  }
  return document.querySelector("main [autofocus]") ?? document.querySelector("main h1");
}

/** @param {Element | null | undefined} found */
function moveTo(found) {
  const element = /** @type {HTMLElement | null | undefined} */ (found);
  if (element && element.tabIndex < 0) element.tabIndex = -1;
  element?.focus({preventScroll: !usesKeyboard});
}

function restoreFocus() {
  isWaiting = false;
  if (hasFocus() && document.activeElement !== standIn) return;
  const place = places.findLast(({layer}) => !layer || layer.checkVisibility());
  if (!place) return;
  if (isUsable(place.element)) return moveTo(place.element);
  if (hasFocus()) return;
  standIn = /** @type {HTMLElement | null} */ (findNeighbor(place));
  moveTo(standIn);
}

/** Look after the focus on the whole page from now on. */
export function watchFocus() {
  addEventListener("focusin", ({target}) => target === standIn || remember(/** @type {HTMLElement} */ (target)));
  addEventListener("keydown", () => {
    usesKeyboard = true;
    if (standIn && standIn === document.activeElement) remember(standIn);
  }, {capture: true});
  addEventListener("pointerdown", ({target}) => {
    usesKeyboard = false;
    // A click on the background gives up the focus on purpose, as to select a text.
    if (!(/** @type {Element} */ (target)).closest(`${CONTROLS}, ${LAYERS}`)) places = [];
  }, {capture: true});
  new MutationObserver(() => {
    if (!isWaiting && places.length) requestAnimationFrame(restoreFocus);
    isWaiting ||= places.length > 0;
  }).observe(document.body, {subtree: true, childList: true, attributeFilter: ["disabled", "hidden", "open"]});
}

/**
 * Focus `next()` if the next render removes the focused element. Only for a better choice than the nearest control.
 * @param {() => Element | null | undefined} [next]
 */
export function keepFocus(next) {
  // The first frame may precede the render; the second always follows it.
  requestAnimationFrame(() => requestAnimationFrame(() => {
    if (!hasFocus() || document.activeElement === standIn) moveTo(next?.());
    restoreFocus();
    if (!hasFocus()) moveTo(document.querySelector("main h1"));
  }));
}
