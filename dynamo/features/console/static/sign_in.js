// Single sign-on by the authorization code flow. This tab keeps its state, so any node can finish it.
import {post} from "./api.js";
import {isIssuerLoginRequired, requireIssuerLogin} from "./credentials.js";

const PENDING = "dynamo-sign-in";

const pathOf = (issuer, step) => `v1/sign-in/${encodeURIComponent(issuer)}/${step}`;
const ownAddress = () => location.origin + location.pathname;

/** Go to an issuer's login page. */
export async function startSignIn(issuer) {
  const {url, state, verifier} = await post(pathOf(issuer, "start"), {redirect_uri: ownAddress()});
  sessionStorage.setItem(PENDING, JSON.stringify({issuer, state, verifier, page: location.hash}));
  location.assign(isIssuerLoginRequired() ? `${url}&prompt=login` : url);
}

/** Return true if an issuer has redirected the browser to this page. */
export const isReturning = () => new URLSearchParams(location.search).has("state");

/** Exchange the issuer's response. Return the user's `sessions`, and the `page` that they had asked for. */
export async function finishSignIn() {
  const response = new URLSearchParams(location.search);
  const {issuer, state, verifier, page} = JSON.parse(sessionStorage.getItem(PENDING) ?? "{}");
  sessionStorage.removeItem(PENDING);
  history.replaceState(null, "", ownAddress()); // The code must not stay in the history.
  if (response.get("state") !== state) throw new Error("This login was not started in this tab, or is already finished. Log in again.");
  if (response.has("error")) throw new Error(`${issuer} refused the login: ${response.get("error_description") || response.get("error")}`);
  const sent = {code: response.get("code"), iss: response.get("iss"), verifier, redirect_uri: ownAddress()};
  requireIssuerLogin();
  const {sessions} = await post(pathOf(issuer, "finish"), sent);
  requireIssuerLogin(false);
  return {sessions, page};
}
