/**
 * Renders the whole document: the sign-in form, or the top bar and the headline around the current view.
 *
 * @module
 */
/** @import { OverviewJson } from "./core/types.ts" */
import { commandBox, quiet } from "./core/components.js";
import { STREAM_TIMEOUT_MS } from "./core/connection.js";
import { actionDialog } from "./core/dialog.js";
import { drawInto, h, tag } from "./core/dom.js";
import { ageText, asSentence, nodeName, timeText } from "./core/format.js";
import { nodeNowMs, state, update } from "./core/state.js";
import { currentView, VIEWS } from "./navigation.js";
import { signIn, signOut } from "./session.js";

const TITLE_MARKS = { ok: "", warning: "(!) ", down: "(!!) ", old: "(?) " };
/** A smaller change of the diagram's width is rounding noise, and must not cause another render. */
const RESIZE_THRESHOLD_REM = 0.05;

/** The element of index.html that everything is rendered into. */
export const ROOT = /** @type {HTMLElement} */ (document.getElementById("page"));

/**
 * Returns the status at the top. A stale overview is flagged, because it must not claim that writes still work.
 *
 * @param {OverviewJson} overview
 * @returns {{ level: OverviewJson["summary"]["level"] | "old", text: string, detail: string }}
 */
function headlineOf(overview) {
  const { summary, cluster, node, at_ms: atMs } = overview;
  const { connectionError } = state;
  const ageMs = nodeNowMs() - atMs;
  // A hidden tab polls infrequently, so an old overview is normal there.
  const isOverdue = ageMs > STREAM_TIMEOUT_MS && !document.hidden;
  if (connectionError !== null || isOverdue) {
    return {
      level: "old",
      text: `${asSentence(connectionError ?? "The node is not responding")} This data is out of date.`,
      detail: `Last updated at ${timeText(atMs)}, ${ageText(ageMs)} ago. Reconnecting…`,
    };
  }
  if (cluster.has_quorum) return summary;
  return { ...summary, detail: `${nodeName(node)} has no quorum, so this data may be out of date.` };
}

/** @param {string} name */
function brand(name) {
  return tag("div.brand", h("img", { src: "ui/icon.svg", alt: "" }), name);
}

function signInForm() {
  const { connection, signInMessage, connectionError } = state;
  /** @param {Event & { target: HTMLFormElement }} event */
  const onsubmit = (event) => {
    event.preventDefault();
    signIn(`${new FormData(event.target).get("token")}`.trim());
  };
  const isConnecting = connection !== null && connectionError === null;
  if (isConnecting) return h("main", { key: "waiting" }, tag("h1.unseen", "Connecting"));
  const error = signInMessage ?? (connectionError && `${asSentence(connectionError)} Reconnecting…`);
  return h(
    "main.entrance",
    { key: "entrance" },
    h(
      "form.panel",
      { onsubmit },
      brand("pgraft"),
      tag("h1", "Sign in"),
      h("p.flag", { role: "alert" }, error),
      tag("p", "Run this on any node, and open the link that it prints:"),
      commandBox("pgraft ctl ui"),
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
  const tabs = [];
  for (const [path, { view, tab }] of VIEWS) {
    if (tab) tabs.push(h("a.tab", { href: `#/${path}`, "aria-current": view === currentView() && "page" }, tab));
  }
  const access = overview.permission === "read" ? "read-only" : `${overview.permission} permission`;
  return h(
    "header.top",
    { key: "top" },
    brand(overview.cluster.name),
    h("nav.row", { "aria-label": "Views" }, tabs),
    tag(
      "div.row.quiet.source",
      tag("span", `via ${nodeName(overview.node)}, ${access}`),
      h("button.plain", { type: "button", onclick: signOut }, "Sign out"),
    ),
  );
}

/** @param {OverviewJson} overview */
function signedInPage(overview) {
  const { level, text, detail } = headlineOf(overview);
  const { dialog, route } = state;
  // A screen reader announces every change of this text, so avoid the headline's running seconds.
  const stableText = level === "ok" ? overview.cluster.service?.text : null;
  const announced = stableText || text;
  return [
    topBar(overview),
    h(
      "main.stack",
      { key: "main", "data-level": level },
      tag(`section.summary.${level}`, tag("h1", text), tag("p", detail)),
      h("p.unseen", { role: "status" }, announced),
      h("div.stack.view", { key: route.slice(0, 2).join("/"), tabindex: -1 }, currentView().render(overview)),
      overview.permission === "read" &&
        quiet("You have read-only access. To make changes, sign in with a link from pgraft ctl ui."),
    ),
    dialog && actionDialog(dialog),
  ];
}

/** Updates the document from the state. */
export function drawPage() {
  const { overview } = state;
  drawInto(ROOT, overview ? signedInPage(overview) : signInForm());
  showNewDialog();
  updateTitle();
  measureDiagram();
}

/** Shows a dialog only once: one that the user has just closed stays in the state until its close event. */
function showNewDialog() {
  const dialog = ROOT.querySelector("dialog");
  if (dialog?.open === false && dialog.dataset.shown === undefined) {
    dialog.dataset.shown = "";
    dialog.showModal();
  }
}

function updateTitle() {
  const { overview } = state;
  const headline = overview && headlineOf(overview);
  document.title = headline ? `${TITLE_MARKS[headline.level]}${overview.cluster.name}: ${headline.text}` : "pgraft";
}

/** The diagram is laid out for its width, which is known only after rendering. */
function measureDiagram() {
  const widthPx = ROOT.querySelector(".picture")?.clientWidth;
  if (!widthPx) return;
  const diagramRem = widthPx / parseFloat(getComputedStyle(document.documentElement).fontSize);
  if (Math.abs(diagramRem - state.diagramRem) > RESIZE_THRESHOLD_REM) update({ diagramRem });
}
