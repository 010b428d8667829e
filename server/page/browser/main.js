/** @import { OverviewJson, PageApp, PageState } from "./types.ts" */
/** @import { Connection } from "./connection.js" */
import { REPLAY_STEPS } from "./change.js";
import { callNode, followCluster, isAtMemberAddress } from "./connection.js";
import { drawInto } from "./dom.js";
import { createViewReader, extendCharts } from "./reader.js";
import { headlineOf, viewInputOf, wholePage } from "./shell.js";

const TICK_MS = 1000;
/** In ticks: how often a view reads again, and how long a replay shows a step. */
const SLOW_TICKS = 2;
const TITLE_MARKS = { ok: "", warning: "(!) ", down: "(!!) ", old: "(?) " };

const ROOT = /** @type {HTMLElement} */ (document.getElementById("page"));
const ALLOWED =
  document.querySelector("meta[name=members]")?.getAttribute("content")?.split(
    " ",
  ).filter(Boolean) ?? [];

/** @type {PageState} */
const state = {
  token: null,
  refusal: null,
  overview: null,
  arrivedAtMs: 0,
  silence: null,
  route: [],
  answers: {},
  samples: [],
  pointedAtMs: null,
  replay: { step: 0, isPlaying: false },
  dialog: null,
  pictureRem: 48,
  isDemo: false,
};
/** @type {{ connection: Connection, ending: AbortController } | null} */
let session = null;
let isDrawDue = false;

/** @type {PageApp} */
const app = {
  state,
  update(changes) {
    Object.assign(state, changes);
    if (!isDrawDue) queueMicrotask(drawPage);
    isDrawDue = true;
  },
  call: (method, path, body) =>
    session
      ? callNode(session.connection, method, path, body)
      : Promise.reject(new Error("You are signed out")),
  canMove: () => isAtMemberAddress(ALLOWED),
};
const readView = createViewReader(app);

function drawPage() {
  isDrawDue = false;
  drawInto(ROOT, wholePage(app, signIn));
  const dialog = ROOT.querySelector("dialog");
  if (dialog?.open === false && dialog.dataset.shown === undefined) {
    dialog.dataset.shown = "";
    dialog.showModal();
  }
  const input = viewInputOf(app);
  const headline = input && headlineOf(input);
  document.title = headline
    ? `${
      TITLE_MARKS[headline.level]
    }${input.overview.cluster.name}: ${headline.text}`
    : "pgraft";
  const widthPx = ROOT.querySelector(".picture")?.clientWidth;
  if (!widthPx) return;
  const pictureRem = widthPx /
    parseFloat(getComputedStyle(document.documentElement).fontSize);
  if (Math.abs(pictureRem - state.pictureRem) > 0.05) {
    app.update({ pictureRem });
  }
}

/**
 * The content security policy is fixed when the page loads, so reaching a new member takes a reload.
 *
 * @param {OverviewJson} overview
 */
function reloadForNewMembers({ origins }) {
  const isOwnNode = session?.connection.origin === location.origin;
  if (
    !isOwnNode || state.dialog || origins.every((one) => ALLOWED.includes(one))
  ) return;
  if (sessionStorage.getItem("reloaded for") === `${origins}`) return;
  sessionStorage.setItem("reloaded for", `${origins}`);
  location.reload();
}

/** @param {OverviewJson} overview */
async function takeOverview(overview) {
  const isFirst = state.overview === null;
  app.update({ overview, arrivedAtMs: performance.now(), silence: null });
  reloadForNewMembers(overview);
  await Promise.all([extendCharts(app, overview), isFirst && readView()]);
}

/**
 * The token stays in this tab, and is gone with it.
 *
 * @param {string | null} token Null signs out.
 * @param {string | null} [refusal]
 */
async function signIn(token, refusal = null) {
  session?.ending.abort();
  session = null;
  app.update({
    token,
    refusal,
    overview: null,
    silence: null,
    answers: {},
    samples: [],
    dialog: null,
  });
  if (token === null) return sessionStorage.removeItem("token");
  sessionStorage.setItem("token", token);
  const ending = new AbortController();
  /** @type {Connection} */
  const connection = {
    token,
    origin: location.origin,
    allowed: ALLOWED,
    last: null,
    signal: ending.signal,
    onOverview: takeOverview,
    onSilence: (silence) => ending.signal.aborted || app.update({ silence }),
    onRefusal: (why) => ending.signal.aborted || signIn(null, why),
  };
  session = { connection, ending };
  await followCluster(connection);
}

/** A link may bring the token after `#`, which no server sees. It is taken out of the address at once. */
async function followAddress() {
  const given = new URLSearchParams(location.hash.slice(1));
  if (given.has("demo")) sessionStorage.setItem("demo", "");
  if (given.has("token")) history.replaceState(null, "", "/");
  const token = given.get("token") ?? sessionStorage.getItem("token");
  const route = location.hash.split("/").slice(1);
  app.update({
    route,
    answers: {},
    replay: {
      step: 0,
      isPlaying: route[0] === "change" &&
        !matchMedia("(prefers-reduced-motion)").matches,
    },
    isDemo: sessionStorage.getItem("demo") !== null,
  });
  await (token === state.token ? readView() : signIn(token));
}

function advanceReplay() {
  const { step, isPlaying } = state.replay;
  if (isPlaying) {
    app.update({
      replay: { step: step + 1, isPlaying: step + 2 < REPLAY_STEPS },
    });
  }
}

let ticks = 0;
setInterval(async () => {
  if (document.hidden) return;
  app.update({});
  ticks = (ticks + 1) % SLOW_TICKS;
  if (ticks > 0) return;
  advanceReplay();
  await readView();
}, TICK_MS);
addEventListener("resize", () => app.update({}));
addEventListener("hashchange", async () => {
  const following = followAddress();
  // The link that was followed may be gone, and the keyboard needs a place.
  queueMicrotask(() =>
    /** @type {HTMLElement | null} */ (ROOT.querySelector(".view"))?.focus({
      preventScroll: true,
    })
  );
  await following;
});
void followAddress();
