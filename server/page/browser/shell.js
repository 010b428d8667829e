/** @import { Markup, OverviewJson, PageApp, PageState, PageView, ViewInput } from "./types.ts" */
import { ACTIVITY_VIEW } from "./activity_view.js";
import { BACKUPS_VIEW } from "./backups_view.js";
import { REPLAY_VIEW } from "./change.js";
import { SILENCE_MS } from "./connection.js";
import { actionDialog } from "./dialog.js";
import { h } from "./dom.js";
import { ageText, asSentence, nodeName, timeText } from "./format.js";
import { HISTORY_VIEW } from "./history_view.js";
import { NODE_VIEW } from "./node_view.js";
import { OVERVIEW_VIEW } from "./overview_view.js";
import { commandBox, quiet } from "./parts.js";
import { SETTINGS_VIEW } from "./settings_view.js";

/** @type {Map<string, [view: PageView, tab?: string]>} By the first part of the address. */
const VIEWS = new Map([
  ["", [OVERVIEW_VIEW, "Overview"]],
  ["activity", [ACTIVITY_VIEW, "Activity"]],
  ["history", [HISTORY_VIEW, "History"]],
  ["settings", [SETTINGS_VIEW, "Settings"]],
  ["backups", [BACKUPS_VIEW, "Backups"]],
  ["node", [NODE_VIEW]],
  ["change", [REPLAY_VIEW]],
]);

/** @param {PageState} state */
export function shownView({ route }) {
  return VIEWS.get(route[0] ?? "")?.[0] ?? OVERVIEW_VIEW;
}

/**
 * @param {PageApp} app
 * @returns {ViewInput | null} Null until a node has answered.
 */
export function viewInputOf(app) {
  const { overview, arrivedAtMs } = app.state;
  return overview &&
    { app, overview, nowMs: overview.at_ms + performance.now() - arrivedAtMs };
}

/**
 * The sentence on top. An old one must not say that the database takes writes.
 *
 * @param {ViewInput} input
 * @returns {{ level: OverviewJson["summary"]["level"] | "old", text: string, detail: string }}
 */
export function headlineOf({ app, overview, nowMs }) {
  const { summary, cluster, node, at_ms: atMs } = overview;
  const { silence } = app.state;
  if (silence !== null || (nowMs - atMs > SILENCE_MS && !document.hidden)) {
    return {
      level: "old",
      text: `${
        asSentence(silence ?? "The node does not answer")
      } What you see is old.`,
      detail: `It is from ${timeText(atMs, nowMs)}, ${
        ageText(nowMs - atMs)
      } ago. The page keeps trying.`,
    };
  }
  if (cluster.has_quorum) return summary;
  return {
    ...summary,
    detail: `This is what ${
      nodeName(cluster, node)
    } knows without a majority, so it may be old.`,
  };
}

/** @param {string} name */
function brand(name) {
  return h("div.brand", {}, h("img", { src: "/page/icon.svg", alt: "" }), name);
}

/**
 * @param {PageApp} app
 * @param {(token: string | null) => void} signIn
 */
function signInForm({ state: { token, refusal, silence } }, signIn) {
  /** @param {Event & { target: HTMLFormElement }} event */
  const onsubmit = (event) => {
    event.preventDefault();
    signIn(`${new FormData(event.target).get("token")}`.trim());
  };
  if (token !== null && silence === null) {
    return h("main", { key: "waiting" }, h("h1.unseen", {}, "Connecting"));
  }
  const trouble = refusal ??
    (silence && `${asSentence(silence)} The page keeps trying.`);
  return h(
    "main.entrance",
    { key: "entrance" },
    h(
      "form.panel",
      { onsubmit },
      brand("pgraft"),
      h("h1", {}, "Sign in"),
      h(
        "label",
        {},
        "Token",
        h("input", {
          name: "token",
          type: "password",
          autocomplete: "current-password",
          pattern: "\\s*[!-~]+\\s*",
          required: true,
          autofocus: true,
        }),
      ),
      h("p.flag", { role: "alert" }, trouble),
      h("button.primary", {}, "Sign in"),
      quiet(
        "This makes one on any node. The right operate allows actions, and administer allows all.",
      ),
      commandBox("pgraft ctl token create NAME --right read"),
    ),
  );
}

/**
 * @param {ViewInput} input
 * @param {() => void} signOut
 */
function topBar({ app, overview }, signOut) {
  const tabs = [...VIEWS].flatMap(([path, [view, tab]]) =>
    tab
      ? h("a.tab", {
        href: `#/${path}`,
        "aria-current": view === shownView(app.state) && "page",
      }, tab)
      : []
  );
  return h(
    "header.top",
    { key: "top" },
    brand(overview.cluster.name),
    h("nav.row", { "aria-label": "Views" }, tabs),
    h(
      "div.row.quiet.source",
      {},
      h(
        "span",
        {},
        `via ${
          nodeName(overview.cluster, overview.node)
        }, may ${overview.right}`,
      ),
      h("button.plain", { type: "button", onclick: signOut }, "Sign out"),
    ),
  );
}

/**
 * The whole page.
 *
 * @param {PageApp} app
 * @param {(token: string | null) => void} signIn
 * @returns {Markup}
 */
export function wholePage(app, signIn) {
  const input = viewInputOf(app);
  if (input === null) return signInForm(app, signIn);
  const { level, text, detail } = headlineOf(input);
  const { dialog, route } = app.state;
  // A screen reader announces a change, but not the seconds that count up.
  const announced = text.replace(/ Restorable to .*/, "");
  return [
    topBar(input, () => signIn(null)),
    h(
      "main.stack",
      { key: "main", "data-level": level },
      h(`section.summary.${level}`, {}, h("h1", {}, text), h("p", {}, detail)),
      h("p.unseen", { role: "status" }, announced),
      h(
        "div.stack.view",
        { key: route.slice(0, 2).join("/"), tabindex: -1 },
        shownView(app.state).render(input),
      ),
      !app.canMove() && input.overview.cluster.members.length > 1 &&
        quiet(
          "The other members do not know this address, so the page can't go on with them. Open it at a member's advertised address for that.",
        ),
    ),
    dialog && actionDialog(app, dialog),
  ];
}
