/**
 * Predicts what a change of primary would cost clients, for the previews of actions.
 *
 * @module
 */
/** @import { ResponseFrom } from "./core/types.ts" */
import { call } from "./core/api.js";
import { durationText, sizeText } from "./core/format.js";

/** Describes which client sessions would survive a change of primary. */
export async function describeSessionImpact() {
  return describeSessions(await call("POST /v1/router/preflight"));
}

/** @param {ResponseFrom<"POST /v1/router/preflight">} preflight */
function describeSessions({ movable, unmovable, missing }) {
  const endingCount = unmovable.reduce((sum, group) => sum + group.count, 0);
  return [
    `Routed sessions on the primary: ${movable} would move and ${endingCount} would be terminated. ` +
    "Sessions that bypass the routers are terminated.",
    ...unmovable.map((group) => `${group.count} × a session that ${group.text}.`),
    ...missing.map(({ reason }) => `Not counted: ${reason}.`),
  ];
}

/** Examines the primary's databases. A failure is returned as a caveat, so that it does not prevent the switchover. */
function readSwitchoverRisks() {
  return call("GET /v1/router/risks").catch((error) => ({
    unlogged: [],
    migration_blockers: [],
    unchecked: [{ database: "The primary", reason: error.message }],
    next_database: null,
  }));
}

/**
 * Describes the impact of a switchover: the expected downtime, terminated sessions, routers that cannot connect to the
 * new primary, and lost unlogged tables.
 *
 * @param {number} [target] The new primary's ID. By default it may be any standby of the primary's site.
 */
export async function describeSwitchoverImpact(target) {
  const [preflight, risks, { history }] = await Promise.all([
    call("POST /v1/router/preflight"),
    readSwitchoverRisks(),
    call("GET /v1/failover/history"),
  ]);
  // The most recent switchover serves as the estimate.
  const downtimeMs = history.find(({ kind }) => kind === "switchover")?.downtime_ms ?? null;
  const effects = [
    downtimeMs === null
      ? "Writes pause briefly, and no commit is lost."
      : `Writes pause (about ${durationText(downtimeMs)} in the last switchover). No commit is lost.`,
    ...describeSessions(preflight),
  ];
  for (const { target_id, other_site, text } of preflight.unreachable_targets ?? []) {
    if (target ? target_id === target : other_site === null) effects.push(`${text}.`);
  }
  if (risks.next_database !== null) {
    effects.push(
      `${risks.next_database} and all later databases were not checked; see pgraft ctl switchover --dry-run.`,
    );
  }
  for (const { database, relation, bytes } of risks.unlogged) {
    effects.push(`The unlogged relation ${relation} in ${database} (${sizeText(bytes)}) will be emptied.`);
  }
  for (const { database, reason } of risks.unchecked) {
    effects.push(`${database} was not checked for unlogged relations: ${reason}.`);
  }
  return effects;
}
