/**
 * Predicts what a change of primary would cost clients, for the previews of actions.
 *
 * @module
 */
/** @import {  } from "./core/types.ts" */
import { call } from "./core/api.js";
import { durationText, sizeText } from "./core/format.js";

/** Describes which client sessions would survive a change of primary. */
export async function describeSessionImpact() {
  const { movable, ending, missing } = await call("POST /v1/router/survey");
  const count = ending.reduce((sum, group) => sum + group.count, 0);
  return [
    `Of the routers' sessions on the primary, ${movable} would move and ${count} would end. Sessions that bypass the routers end.`,
    ...ending.map((group) => `${group.count} × a session that ${group.text}.`),
    ...missing.map(({ why }) => `Not counted: ${why}.`),
  ];
}

/** Describes the impact of a switchover: the expected downtime, terminated sessions, and lost unlogged tables. */
export async function describeSwitchoverImpact() {
  const [sessions, risks, { history }] = await Promise.all([
    describeSessionImpact(),
    // A failure to examine the databases is shown as a caveat, and does not prevent the switchover.
    call("GET /v1/router/risks").catch((error) => ({
      unlogged: [],
      obstacles: [],
      unexamined: [{ database: "The primary", why: error.message }],
      next: null,
    })),
    call("GET /v1/failover/history"),
  ]);
  const downtimeMs = history.find(({ kind }) => kind === "switchover")?.gap_ms ?? null;
  const effects = [
    downtimeMs === null
      ? "Writes pause briefly, and no commit is lost."
      : `Writes pause; last time for about ${durationText(downtimeMs)}. No commit is lost.`,
    ...sessions,
  ];
  if (risks.next !== null) {
    effects.push(`The databases from ${risks.next} on were not examined; see pgraft ctl switchover --dry-run.`);
  }
  for (const { database, relation, bytes } of risks.unlogged) {
    effects.push(`The unlogged relation ${relation} in ${database} is emptied: ${sizeText(bytes)}.`);
  }
  for (const { database, why } of risks.unexamined) {
    effects.push(`${database} was not examined for unlogged relations: ${why}.`);
  }
  return effects;
}
