/** @import { Connection, OverviewJson, PageView } from "./types.ts" */
import { allowedOrigins, call, followCluster, HOME, perform, redeemLink, SILENCE_MS, statusOf } from "./connection.js";
import { actionDialog } from "./dialog.js";
import { commandBox, drawInto, h, quiet, tag } from "./dom.js";
import { ageText, asSentence, errorText, nodeName, timeText } from "./format.js";
import { MAX_SAMPLE_GAP_MS, OVERVIEW_VIEW, withSample } from "./overview.js";
import { REPLAY_STEPS, REPLAY_VIEW } from "./picture.js";
import { drawWith, nodeNowMs, state, update } from "./state.js";
import { ACTIVITY_VIEW, BACKUPS_VIEW, HISTORY_VIEW, NODE_VIEW, SETTINGS_VIEW, UPGRADE_VIEW } from "./views.js";

const TICK_MS = 1000;
/** In ticks: how often a view reads again, and how long a replay shows a step. */
const SLOW_TICKS = 2;
const TITLE_MARKS = { ok: "", warning: "(!) ", down: "(!!) ", old: "(?) " };

const ROOT = /** @type {HTMLElement} */ (document.getElementById("page"));

/** @type {Set<string>} The paths that are being read. */
const UNDER_WAY = new Set();

/** @type {Map<string, [view: PageView, tab?: string]>} By the first part of the address. */
const VIEWS = new Map([
  ["", [OVERVIEW_VIEW, "Overview"]],
  ["activity", [ACTIVITY_VIEW, "Activity"]],
  ["history", [HISTORY_VIEW, "History"]],
  ["settings", [SETTINGS_VIEW, "Settings"]],
  ["backups", [BACKUPS_VIEW, "Backups"]],
  ["upgrade", [UPGRADE_VIEW, "Upgrade"]],
  ["node", [NODE_VIEW]],
  ["change", [REPLAY_VIEW]],
]);

function shownView() {
  return VIEWS.get(state.route[0] ?? "")?.[0] ?? OVERVIEW_VIEW;
}

/**
 * The sentence on top. An old one must not say that the database takes writes.
 *
 * @param {OverviewJson} overview
 * @returns {{ level: OverviewJson["summary"]["level"] | "old", text: string, detail: string }}
 */
function headlineOf(overview) {
  const { summary, cluster, node, at_ms: atMs } = overview;
  const { silence } = state;
  const ageMs = nodeNowMs() - atMs;
  if (silence !== null || (ageMs > SILENCE_MS && !document.hidden)) {
    return {
      level: "old",
      text: `${asSentence(silence ?? "The node does not answer")} What you see is old.`,
      detail: `It is from ${timeText(atMs)}, ${ageText(ageMs)} ago. The page keeps trying.`,
    };
  }
  if (cluster.has_quorum) return summary;
  return { ...summary, detail: `This is what ${nodeName(node)} knows without a majority, so it may be old.` };
}

/** @param {string} name */
function brand(name) {
  return tag("div.brand", h("img", { src: "page/icon.svg", alt: "" }), name);
}

function signInForm() {
  const { connection, refusal, silence } = state;
  /** @param {Event & { target: HTMLFormElement }} event */
  const onsubmit = (event) => {
    event.preventDefault();
    signIn(`${new FormData(event.target).get("token")}`.trim());
  };
  if (connection && silence === null) return h("main", { key: "waiting" }, tag("h1.unseen", "Connecting"));
  const trouble = refusal ?? (silence && `${asSentence(silence)} The page keeps trying.`);
  return h(
    "main.entrance",
    { key: "entrance" },
    h(
      "form.panel",
      { onsubmit },
      brand("pgraft"),
      tag("h1", "Sign in"),
      h("p.flag", { role: "alert" }, trouble),
      tag("p", "Run this on any node, and open the link that it prints:"),
      commandBox("pgraft ctl page"),
      tag(
        "label",
        "Or paste a token",
        h("input", {
          name: "token",
          type: "password",
          autocomplete: "current-password",
          pattern: "\\s*[!-~]+\\s*",
          required: true,
        }),
      ),
      tag("button.primary", "Sign in"),
    ),
  );
}

/** @param {OverviewJson} overview */
function topBar(overview) {
  const tabs = [...VIEWS].flatMap(([path, [view, tab]]) =>
    tab ? h("a.tab", { href: `#/${path}`, "aria-current": view === shownView() && "page" }, tab) : []
  );
  return h(
    "header.top",
    { key: "top" },
    brand(overview.cluster.name),
    h("nav.row", { "aria-label": "Views" }, tabs),
    tag(
      "div.row.quiet.source",
      tag(
        "span",
        `via ${nodeName(overview.node)}, ${overview.right === "read" ? "read-only" : `may ${overview.right}`}`,
      ),
      h("button.plain", { type: "button", onclick: signOut }, "Sign out"),
    ),
  );
}

/** @param {OverviewJson} overview */
function wholePage(overview) {
  const { level, text, detail } = headlineOf(overview);
  const { dialog, route } = state;
  // A screen reader announces a change, but not the seconds that count up.
  const announced = level === "ok" && overview.cluster.service?.text || text;
  return [
    topBar(overview),
    h(
      "main.stack",
      { key: "main", "data-level": level },
      tag(`section.summary.${level}`, tag("h1", text), tag("p", detail)),
      h("p.unseen", { role: "status" }, announced),
      h("div.stack.view", { key: route.slice(0, 2).join("/"), tabindex: -1 }, shownView().render(overview)),
      overview.right === "read" && quiet("You can only look. pgraft ctl page prints a link that allows actions."),
    ),
    dialog && actionDialog(dialog),
  ];
}

/** The requests that the shown view reads. */
function wantedReads() {
  const { overview } = state;
  return overview ? shownView().reads(overview) : [];
}

/** Fetches what the current view needs, with at most one request per path in flight. */
function readView() {
  return Promise.all(
    wantedReads().map(async (request) => {
      const { route, path } = request;
      if (UNDER_WAY.has(path)) return;
      UNDER_WAY.add(path);
      const answer = await perform(request).then(
        (value) => ({ value, error: null }),
        (error) => ({ value: state.answers[route]?.value ?? null, error: errorText(error) }),
      );
      UNDER_WAY.delete(path);
      if (wantedReads().some((one) => one.path === path)) update({ answers: { ...state.answers, [route]: answer } });
    }),
  );
}

/**
 * Adds an overview's sample to the charts. The whole hour is read only if samples are missing.
 *
 * @param {OverviewJson} overview
 */
async function extendCharts({ sample }) {
  const { samples } = state;
  const gapMs = (sample?.at_ms ?? 0) - (samples.at(-1)?.at_ms ?? 0);
  update({ samples: withSample(samples, sample) });
  if (gapMs <= MAX_SAMPLE_GAP_MS) return;
  const hour = await call("GET /v1/charts").catch(() => null);
  if (hour && hour.samples.length >= samples.length) update({ samples: hour.samples });
}

function drawPage() {
  const { overview } = state;
  drawInto(ROOT, overview ? wholePage(overview) : signInForm());
  const dialog = ROOT.querySelector("dialog");
  if (dialog?.open === false && dialog.dataset.shown === undefined) {
    dialog.dataset.shown = "";
    dialog.showModal();
  }
  const headline = overview && headlineOf(overview);
  document.title = headline ? `${TITLE_MARKS[headline.level]}${overview.cluster.name}: ${headline.text}` : "pgraft";
  const widthPx = ROOT.querySelector(".picture")?.clientWidth;
  if (!widthPx) return;
  const pictureRem = widthPx / parseFloat(getComputedStyle(document.documentElement).fontSize);
  if (Math.abs(pictureRem - state.pictureRem) > 0.05) update({ pictureRem });
}

/**
 * The content security policy is fixed when the page loads, so reaching a new member takes a reload.
 *
 * @param {OverviewJson} overview
 */
function reloadForNewMembers({ origins }) {
  const isOwnNode = state.connection?.origin === HOME;
  if (!isOwnNode || state.dialog || origins.every((one) => allowedOrigins().includes(one))) return;
  if (sessionStorage.getItem("reloaded for") === `${origins}`) return;
  sessionStorage.setItem("reloaded for", `${origins}`);
  location.reload();
}

/** @param {OverviewJson} overview */
async function takeOverview(overview) {
  const isFirst = state.overview === null;
  update({ overview, arrivedAtMs: performance.now(), silence: null });
  reloadForNewMembers(overview);
  await Promise.all([extendCharts(overview), isFirst && readView()]);
}

/**
 * A pasted token may never expire, so it stays in this tab. All tabs share one that came from a link. Neither is a
 * cookie, so another site can't make the browser send it.
 *
 * @param {string | null} token Null signs out.
 * @param {string | null} [refusal]
 */
async function signIn(token, refusal = null) {
  state.connection?.ending.abort();
  const isSession = token === localStorage.getItem(HOME);
  /** @type {Connection | null} */
  const connection = token === null
    ? null
    : { token, isSession, origin: HOME, last: null, ending: new AbortController(), onOverview: takeOverview };
  update({ connection, refusal, overview: null, silence: null, answers: {}, samples: [], dialog: null });
  if (connection && !isSession) sessionStorage.setItem("token", connection.token);
  else sessionStorage.removeItem("token");
  if (connection && await followCluster(connection) === "refused") {
    const why = isSession
      ? "Your sign-in has expired, or was revoked."
      : "The token was refused. It may be mistyped, expired or revoked.";
    // Why a new link has failed matters more than an old token.
    await signIn(null, (connection.last ? null : refusal) ?? why);
  }
}

async function signOut() {
  const isSession = state.connection?.isSession;
  const failure = isSession && await call("DELETE /v1/page/session").then(() => null, errorText);
  if (isSession) localStorage.removeItem(HOME);
  await signIn(
    null,
    failure ? `This browser is signed out, but its token is not revoked. ${asSentence(failure)}` : null,
  );
}

/**
 * @param {string} link
 * @returns {Promise<string | null>} Why it did not sign in.
 */
async function followLink(link) {
  update({ refusal: "Signing in…" });
  try {
    localStorage.setItem(HOME, await redeemLink(link));
    sessionStorage.removeItem("token");
    return null;
  } catch (error) {
    const text = asSentence(errorText(error));
    return statusOf(error) === 401
      ? text
      : `${text} Signing in needs a majority of the nodes: see pgraft ctl status, and open the link again.`;
  }
}

/** A secret may come after `#`, which no server sees. It is taken out of the address at once. */
async function followAddress() {
  const given = new URLSearchParams(location.hash.slice(1));
  if (given.has("demo")) sessionStorage.setItem("demo", "");
  const link = given.get("link");
  if (link || given.has("token")) history.replaceState(null, "", location.pathname);
  const refusal = link && await followLink(link);
  const token = given.get("token") ?? sessionStorage.getItem("token") ?? localStorage.getItem(HOME);
  const route = location.hash.split("/").slice(1);
  update({
    route,
    answers: {},
    replay: { step: 0, isPlaying: route[0] === "change" && !matchMedia("(prefers-reduced-motion)").matches },
    isDemo: sessionStorage.getItem("demo") !== null,
  });
  await (token === state.connection?.token ? readView() : signIn(token, refusal));
}

function advanceReplay() {
  const { step, isPlaying } = state.replay;
  if (isPlaying) update({ replay: { step: step + 1, isPlaying: step + 2 < REPLAY_STEPS } });
}

drawWith(drawPage);
let ticks = 0;
setInterval(async () => {
  if (document.hidden) return;
  update();
  ticks = (ticks + 1) % SLOW_TICKS;
  if (ticks > 0) return;
  advanceReplay();
  await readView();
}, TICK_MS);
addEventListener("storage", ({ key }) => key === HOME && followAddress());
addEventListener("resize", () => update());
addEventListener("hashchange", async () => {
  const following = followAddress();
  // The link that was followed may be gone, so move the keyboard focus.
  queueMicrotask(() => /** @type {HTMLElement | null} */ (ROOT.querySelector(".view"))?.focus({ preventScroll: true }));
  await following;
});
void followAddress();
