/**
 * Signing in and out, and handling the overviews that arrive meanwhile.
 *
 * A pasted token may never expire, so it is kept only in this tab's `sessionStorage`. A token from a sign-in link
 * expires, and all tabs share it through `localStorage`. Neither is a cookie, so no other site can make the browser
 * send it.
 *
 * @module
 */
/** @import { Connection, OverviewJson } from "./core/types.ts" */
import { call, HOME, isUnauthorized, logAndIgnore, redeemLink } from "./core/api.js";
import { allowedOrigins, followCluster } from "./core/connection.js";
import { asSentence, errorText } from "./core/format.js";
import { state, update } from "./core/state.js";
import { MAX_SAMPLE_GAP_MS, withSample } from "./charts.js";
import { refreshView } from "./navigation.js";

const PASTED_TOKEN_KEY = "token";
const RELOADED_FOR_KEY = "reloaded for";

/** Returns this tab's pasted token, or else the shared one from a link; null if there is neither. */
export function storedToken() {
  return sessionStorage.getItem(PASTED_TOKEN_KEY) ?? localStorage.getItem(HOME);
}

/**
 * Adds an overview's sample to the charts. The whole hour is read only if samples are missing.
 *
 * @param {OverviewJson} overview
 */
async function extendCharts({ sample }) {
  const { samples } = state;
  // With no samples yet, the gap reaches back to time 0, which triggers the initial load.
  const gapMs = (sample?.at_ms ?? 0) - (samples.at(-1)?.at_ms ?? 0);
  update({ samples: withSample(samples, sample) });
  if (gapMs <= MAX_SAMPLE_GAP_MS) return;
  const hour = await call("GET /v1/charts").catch(logAndIgnore);
  // Keep what the browser has collected if the request failed, or if this node has a shorter history.
  if (hour && hour.samples.length >= samples.length) update({ samples: hour.samples });
}

/**
 * The content security policy is fixed when the page loads, so reaching a new member takes a reload.
 *
 * @param {OverviewJson} overview
 */
function reloadForNewMembers({ api_origins: origins }) {
  const isHomeNode = state.connection?.origin === HOME;
  const hasNewMember = origins.some((origin) => !allowedOrigins().includes(origin));
  // A reload needs the node that served the page to be reachable, and would discard an open dialog.
  if (!hasNewMember || !isHomeNode || state.dialog) return;
  // Reload at most once for each set of members, to rule out a loop.
  if (sessionStorage.getItem(RELOADED_FOR_KEY) === `${origins}`) return;
  sessionStorage.setItem(RELOADED_FOR_KEY, `${origins}`);
  location.reload();
}

/**
 * Stores an overview, the status that a node sends periodically. The first one also loads the view's data.
 *
 * @param {OverviewJson} overview
 */
async function handleOverview(overview) {
  const isFirst = state.overview === null;
  update({ overview, arrivedAtMs: performance.now(), connectionError: null });
  reloadForNewMembers(overview);
  const loading = extendCharts(overview);
  if (isFirst) await refreshView();
  await loading;
}

/**
 * Replaces the connection, and follows the cluster until the next call or until the token is rejected.
 *
 * @param {string | null} token Null signs out.
 * @param {string | null} [signInMessage] The message to show on the sign-in form.
 */
export async function signIn(token, signInMessage = null) {
  state.connection?.controller.abort();
  const isSession = token === localStorage.getItem(HOME);
  /** @type {Connection | null} */
  const connection = token === null
    ? null
    : { token, isSession, origin: HOME, last: null, controller: new AbortController(), onOverview: handleOverview };
  update({
    connection,
    signInMessage,
    overview: null,
    connectionError: null,
    responses: {},
    samples: [],
    dialog: null,
  });
  if (connection && !isSession) sessionStorage.setItem(PASTED_TOKEN_KEY, connection.token);
  else sessionStorage.removeItem(PASTED_TOKEN_KEY);
  if (!connection) return;
  if (await followCluster(connection) !== "refused") return;

  const why = isSession
    ? "Your session has expired or was revoked."
    : "The token was rejected. It may be mistyped, expired or revoked.";
  // If a link failed and the stored token never worked, the link's error is the more useful one.
  const hasConnected = connection.last !== null;
  await signIn(null, hasConnected ? why : signInMessage ?? why);
}

/** Forgets the token. A session's token is also revoked, but a pasted one may be in use elsewhere. */
export async function signOut() {
  let warning = null;
  if (state.connection?.isSession) {
    try {
      await call("DELETE /v1/ui/session");
    } catch (error) {
      warning = `This browser is signed out, but its token could not be revoked. ${asSentence(errorText(error))}`;
    }
    localStorage.removeItem(HOME);
  }
  await signIn(null, warning);
}

/**
 * Redeems a sign-in link, and stores its token.
 *
 * @param {string} link
 * @returns {Promise<string | null>} An error message, or null on success.
 */
export async function redeemAndStoreLink(link) {
  update({ signInMessage: "Signing in…" });
  try {
    localStorage.setItem(HOME, await redeemLink(link));
    sessionStorage.removeItem(PASTED_TOKEN_KEY);
    return null;
  } catch (error) {
    const text = asSentence(errorText(error));
    return isUnauthorized(error)
      ? text
      : `${text} Signing in requires a quorum. Check pgraft ctl status, then open the link again.`;
  }
}
