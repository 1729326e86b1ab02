// Where a login is kept, and when it ends: with "Log out" in any tab, or when its own tab leaves this address.
//
// Each node has its own storage in the browser, which no other node's page can clear. So a tab must
// not keep a login at a node that it has left: Back would lead there after "Log out" at the next one.

const CREDENTIALS = "dynamo-credentials";
/** When this tab last unloaded the console, in milliseconds since the epoch. */
const LEFT_AT = "dynamo-left-at";
/** The time of the last "Log out". It is in `localStorage`, which all tabs share. */
const LOGOUT = "dynamo-logout";
/** Set from a logout or a refused single sign-on until the next one succeeds. */
const ISSUER_MUST_ASK = "dynamo-issuer-must-ask";
/** Browsers blur their clocks by up to 100 ms. */
const BLUR_MS = 200;

/** @typedef {{key?: string, token?: string}} Credentials */

/** @returns {Credentials} */
export function storedCredentials() {
  const {logout = null, ...credentials} = JSON.parse(sessionStorage.getItem(CREDENTIALS) ?? "{}");
  // A tab that the browser had put to sleep has missed the logout.
  if (logout === localStorage.getItem(LOGOUT)) return credentials;
  forgetCredentials();
  return {};
}

/** @param {Credentials} credentials */
export function storeCredentials(credentials) {
  sessionStorage.setItem(CREDENTIALS, JSON.stringify({...credentials, logout: localStorage.getItem(LOGOUT)}));
}

export const hasCredentials = () => sessionStorage.getItem(CREDENTIALS) !== null;

export const forgetCredentials = () => sessionStorage.removeItem(CREDENTIALS);

export const logOutOtherTabs = () => localStorage.setItem(LOGOUT, String(Date.now()));

/** Make the issuer ask who the user is. It has a login of its own, and would otherwise return the last account. */
export function requireIssuerLogin(isRequired = true) {
  if (isRequired) localStorage.setItem(ISSUER_MUST_ASK, "true");
  else localStorage.removeItem(ISSUER_MUST_ASK);
}

export const isIssuerLoginRequired = () => localStorage.getItem(ISSUER_MUST_ASK) !== null;

/** Return true if the tab has shown something else since it last showed the console. */
function wasAway() {
  const leftAt = Number(sessionStorage.getItem(LEFT_AT) ?? Infinity);
  sessionStorage.removeItem(LEFT_AT);
  const [arrival] = /** @type {PerformanceNavigationTiming[]} */ (performance.getEntriesByType("navigation"));
  // A navigation straight from the console begins before the console is unloaded.
  return arrival?.type !== "reload" && performance.timeOrigin > leftAt + BLUR_MS;
}

/**
 * Forget the credentials whenever the login ends, from now on.
 * @param {() => void} loggedOut Called when another tab has logged out.
 */
export function watchLogin(loggedOut) {
  if (wasAway()) forgetCredentials();
  let isSwitching = false;
  addEventListener("click", ({target, ctrlKey, metaKey, shiftKey}) => {
    const link = /** @type {Element} */ (target).closest("a");
    isSwitching = Boolean(link?.origin) && link?.origin !== location.origin && !(ctrlKey || metaKey || shiftKey);
  });
  addEventListener("pagehide", () => {
    document.body.hidden = true;
    if (isSwitching) forgetCredentials();
    if (hasCredentials()) sessionStorage.setItem(LEFT_AT, String(Date.now()));
  });
  addEventListener("pageshow", ({persisted}) => {
    // The back/forward cache has kept the whole page, with all that it knew.
    if (!persisted) return;
    forgetCredentials();
    location.reload();
  });
  addEventListener("storage", ({key}) => key === LOGOUT && hasCredentials() && loggedOut());
}
