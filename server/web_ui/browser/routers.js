/**
 * Shows the routers' self-tests, and the standalone routers: as cards above the diagram, and as a table.
 *
 * @module
 */
/** @import { LastTestJson, RoutersJson, StandaloneRouterJson } from "./core/types.ts" */
import { dataTable, panel, quiet } from "./core/components.js";
import { h, tag } from "./core/dom.js";
import { ageText, countText } from "./core/format.js";

/** With more routers than this, the diagram summarizes the rest. The nodes list those with trouble first. */
const MAX_ROUTER_CARDS = 6;

/**
 * Whether a result ends "Healthy".
 *
 * @param {LastTestJson} test
 */
export function isBadTest({ state }) {
  return state === "failing" || state === "intermittent" || state === "unknown";
}

/**
 * Describes a result in full: "failing, 3 s ago: connection refused".
 *
 * @param {LastTestJson} test
 */
export function lastTestText({ state, error, age_ms: ageMs }) {
  const result = ageMs === null || state === "drained" ? state : `${state}, ${ageText(ageMs)} ago`;
  return error === null ? result : `${result}: ${error}`;
}

/** @param {StandaloneRouterJson} router */
function routerStateText({ lost_ms: lostMs, self_test: test }) {
  return lostMs === null ? lastTestText(test) : `no contact for ${ageText(lostMs)}`;
}

/** @param {StandaloneRouterJson} router */
function routerCard(router) {
  const { id, token, address, version, sessions, self_test: test } = router;
  const isLost = router.lost_ms !== null;
  const clients = sessions === null ? "clients unknown" : countText(sessions, "client");
  const tone = isBadTest(test) ? "warning" : "ok";
  return h(
    `li.router.${isLost ? "old" : tone}`,
    { key: `${token} ${id}`, title: routerStateText(router) },
    tag("strong", address),
    tag("small", `${token} · ${version ?? "version unknown"}`),
    isLost ? "no contact" : `${clients} · test ${test.state}`,
  );
}

/**
 * Renders the standalone routers for the diagram; null if there are none.
 *
 * @param {RoutersJson | undefined} routers
 */
export function standaloneRouterCards(routers) {
  if (!routers?.standalone.length) return null;
  const { standalone, tokens } = routers;
  const count = tokens.reduce((sum, token) => sum + token.routers, 0);
  const sessions = tokens.reduce((sum, token) => sum + token.sessions, 0);
  const total = tokens.reduce((sum, token) => sum + token.unlisted, standalone.length);
  const isCounted = standalone.every((router) => router.sessions !== null || router.lost_ms !== null);
  const clients = isCounted ? ` · ${countText(sessions, "client")}` : "";
  // The summary takes the place of the last card.
  const shown = standalone.slice(0, total > MAX_ROUTER_CARDS ? MAX_ROUTER_CARDS - 1 : MAX_ROUTER_CARDS);
  return tag(
    "div.standalone",
    tag("small", `${countText(count, "standalone router")}${clients}`),
    h(
      "ul",
      { "aria-label": "Standalone routers" },
      shown.map(routerCard),
      total > shown.length && h("li.router", { key: "more" }, `${countText(total - shown.length)} more, listed below`),
    ),
  );
}

/**
 * Renders a table of the standalone routers; null if the diagram shows all of them.
 *
 * @param {RoutersJson | undefined} routers
 */
export function standaloneRoutersPanel(routers) {
  if (!routers || routers.standalone.length <= MAX_ROUTER_CARDS) return null;
  const rows = routers.standalone.map((router) => [
    router.address,
    router.token,
    router.version ?? "unknown",
    router.sessions === null || router.lost_ms !== null ? "–" : countText(router.sessions),
    tag(isBadTest(router.self_test) && router.lost_ms === null ? "span.flag" : "span", routerStateText(router)),
  ]);
  return panel(
    "Standalone routers",
    null,
    dataTable(["Address", "Token", "Version", "Clients", "Last test"], rows, ""),
    routers.tokens.filter(({ unlisted }) => unlisted > 0).map(({ name, unlisted }) =>
      quiet(`Not listed: ${countText(unlisted, "more router")} with token ${name}.`)
    ),
  );
}
