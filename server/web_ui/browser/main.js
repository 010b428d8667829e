/**
 * The web UI's entry point. It connects the URL, a timer and the browser's events to the state.
 *
 * @module
 */
import { HOME } from "./core/api.js";
import { drawWith, state, update } from "./core/state.js";
import { drawPage, ROOT } from "./layout.js";
import { refreshView } from "./navigation.js";
import { REPLAY_STEPS } from "./replay.js";
import { redeemAndStoreLink, signIn, storedToken } from "./session.js";

const TICK_MS = 1000;
/** The number of ticks between two polls of a view, and between two steps of a replay. */
const SLOW_TICKS = 2;

/** Acts on the URL fragment, which holds a route, a sign-in link or a token. A secret is removed from it at once. */
async function navigate() {
  const params = new URLSearchParams(location.hash.slice(1));
  if (params.has("demo")) sessionStorage.setItem("demo", "");
  const link = params.get("link");
  if (link || params.has("token")) history.replaceState(null, "", location.pathname);
  const signInMessage = link ? await redeemAndStoreLink(link) : null;
  // Read the stored token only now, because redeeming a link replaces it.
  const token = params.get("token") ?? storedToken();

  const route = location.hash.split("/").slice(1);
  const startsReplay = route[0] === "change" && !matchMedia("(prefers-reduced-motion)").matches;
  update({
    route,
    responses: {},
    replay: { step: 0, isPlaying: startsReplay },
    isDemo: sessionStorage.getItem("demo") !== null,
  });
  if (token === state.connection?.token) await refreshView();
  else await signIn(token, signInMessage);
}

/** Shows the next step of an animated change of primary, and stops at the last one. */
function advanceReplay() {
  if (!state.replay.isPlaying) return;
  const step = state.replay.step + 1;
  update({ replay: { step, isPlaying: step < REPLAY_STEPS - 1 } });
}

drawWith(drawPage);

let ticks = 0;
setInterval(async () => {
  if (document.hidden) return;
  // Render even without new data, so that ages keep counting.
  update();
  ticks = (ticks + 1) % SLOW_TICKS;
  if (ticks > 0) return;
  advanceReplay();
  await refreshView();
}, TICK_MS);

addEventListener("storage", async ({ key }) => {
  // Another tab has signed in or out.
  if (key === HOME) await navigate();
});
addEventListener("resize", () => update());
addEventListener("hashchange", async () => {
  // Await this last: if it signs in, it does not resolve until that connection ends.
  const navigating = navigate();
  // The clicked link may no longer exist, so move the keyboard focus to the new view.
  queueMicrotask(() => /** @type {HTMLElement | null} */ (ROOT.querySelector(".view"))?.focus({ preventScroll: true }));
  await navigating;
});

navigate();
