/**
 * Formats the cluster's standalone routers. The nodes list those with trouble first, so a shortened list keeps them.
 *
 * @module
 */
import { formatTimeLeft } from "../../base/mod.ts";
import type { RoutersJson, StandaloneRouterJson } from "../../server/status/router_schemas.ts";
import { escapeLine, type Paint } from "../framework/text.ts";
import { formatCell, type TableCell, tableLines } from "./table.ts";

const COLUMNS = ["ROUTER", "TOKEN", "VERSION", "SESSIONS", "LAST TEST"];
/** How many routers `ctl status` shows without `--wide`. */
const MAX_ROWS = 10;

function lastTestCell({ lost_ms: lostMs, self_test: { state, age_ms: ageMs } }: StandaloneRouterJson): TableCell {
  if (lostMs !== null) return `no contact for ${formatTimeLeft(lostMs)}`;
  const text = ageMs === null || state === "drained" ? state : `${state}, ${Math.round(ageMs / 1000)} s ago`;
  const isTrouble = state === "failing" || state === "intermittent" || state === "unknown";
  return isTrouble ? { text, style: "yellow" } : text;
}

function routerRow(router: StandaloneRouterJson): TableCell[] {
  const { address, token, version, sessions, lost_ms: lostMs } = router;
  return [address, token, version ?? "unknown", formatCell(lostMs === null ? sessions : null), lastTestCell(router)];
}

/** Formats a count with a regular plural. */
export function countOf(count: number, noun: string): string {
  return `${count} ${noun}${count === 1 ? "" : "s"}`;
}

/** Formats a table of routers. */
export function routerTableLines(routers: readonly StandaloneRouterJson[], paint: Paint): string[] {
  return tableLines(COLUMNS, routers.map(routerRow), paint);
}

/** The standalone routers in `ctl status`: a table and, if that does not show all of them, the totals of each token. */
export function standaloneRouterLines({ standalone, tokens }: RoutersJson, isWide: boolean, paint: Paint): string[] {
  if (standalone.length === 0) return [];

  const shown = isWide ? standalone : standalone.slice(0, MAX_ROWS);
  const hidden = tokens.reduce((sum, { unlisted }) => sum + unlisted, standalone.length - shown.length);
  const lines = routerTableLines(shown, paint);
  if (hidden === 0) return lines;

  const totals = tokens.map(({ name, routers, sessions }) => {
    const isCounted = standalone.every((router) => router.token !== name || router.sessions !== null);
    const sessionCount = isCounted ? `, ${countOf(sessions, "session")}` : "";
    return `  token ${name}: ${countOf(routers, "router")}${sessionCount}`;
  });
  const hint = shown.length < standalone.length ? "; see --wide" : "";
  const shownTotals = isWide ? totals : totals.slice(0, MAX_ROWS);
  if (shownTotals.length < totals.length) shownTotals.push(`  and ${countOf(totals.length - MAX_ROWS, "more token")}`);
  return [...lines, `${countOf(hidden, "more router")} not shown${hint}. In contact:`, ...shownTotals.map(escapeLine)];
}
