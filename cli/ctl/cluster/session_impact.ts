/**
 * Describes what a change of primary would do to client sessions and unlogged tables, for confirmation prompts.
 *
 * A router, pgraft's connection proxy, moves a session by recreating its state on the new primary while the client
 * stays connected. A session whose state cannot be recreated is terminated.
 *
 * @module
 */
import { formatRoundedBytes, messageOf } from "../../../base/mod.ts";
import type { ResponseFrom } from "../../../server/api/mod.ts";
import type { CtlClient } from "../client.ts";
import type { ConfirmFlags } from "../options.ts";
import type { CtlSession } from "../session.ts";

type RiskPage = ResponseFrom<"GET /v1/router/risks">;
type Preflight = ResponseFrom<"POST /v1/router/preflight">;

/** Where a switchover would move the primary: to a node, to another site, or else to any standby of its own site. */
interface Destination {
  readonly target?: number | null;
  readonly site?: string;
}

/**
 * Counts the routers' sessions that would be moved and terminated. Set `keepsUnlogged` if the same primary resumes
 * after a clean shutdown: its unlogged tables survive, so sessions that use them can be moved too.
 */
export async function sessionImpactLines(
  { client }: CtlSession,
  { keepsUnlogged } = { keepsUnlogged: false },
): Promise<string[]> {
  return formatSessions(await client.call("POST /v1/router/preflight"), keepsUnlogged);
}

/** Like {@linkcode sessionImpactLines}, and names the routers that cannot connect to the new primary. */
export async function switchoverImpactLines({ client }: CtlSession, { target, site }: Destination): Promise<string[]> {
  const preflight = await client.call("POST /v1/router/preflight");
  const unreachable = (preflight.unreachable_targets ?? []).filter(({ target_id, other_site }) =>
    target ? target_id === target : other_site === (site ?? null)
  );
  return [...formatSessions(preflight, false), ...unreachable.map(({ text }) => `${text}.`)];
}

function formatSessions({ missing, unmovable, movable }: Preflight, keepsUnlogged: boolean): string[] {
  let movedCount = movable;
  let terminatedCount = 0;
  const reasons: string[] = [];
  for (const { reason, count, text } of unmovable) {
    if (keepsUnlogged && reason === "unlogged") {
      movedCount += count;
    } else {
      terminatedCount += count;
      reasons.push(`  ${count} × a session that ${text}`);
    }
  }

  return [
    `Router sessions on the primary: ${movedCount} would be moved and ${terminatedCount} would be terminated.`,
    ...reasons,
    ...missing.map(({ reason }) => `Not counted: ${reason}`),
  ];
}

/**
 * Warns of the unlogged tables that a change of primary would empty, and of the databases whose sessions cannot be
 * moved. Skips the lookup if no prompt or dry run would show the result.
 */
export async function moveRiskLines({ client }: CtlSession, { yes, dryRun }: ConfirmFlags): Promise<string[]> {
  if (yes && !dryRun) return [];
  try {
    return formatRisks(await fetchRisks(client));
  } catch (error) {
    // The list is advisory, so no failure to produce it may block a switchover.
    return [`Any unlogged relations will be emptied. Could not list them: ${messageOf(error)}`];
  }
}

/** Fetches all pages of the report. The empty cursor selects the first page. */
async function fetchRisks(client: CtlClient): Promise<RiskPage[]> {
  const pages: RiskPage[] = [];
  let from: string | null = "";
  while (from !== null) {
    const page: RiskPage = await client.call("GET /v1/router/risks", { from });
    pages.push(page);
    from = page.next_database ?? null;
  }
  return pages;
}

function formatRisks(pages: readonly RiskPage[]): string[] {
  const lines: string[] = [];
  const unlogged = pages.flatMap((page) => page.unlogged);
  if (unlogged.length > 0) lines.push("These unlogged relations will be emptied:");
  for (const { database, relation, bytes, cache } of unlogged) {
    lines.push(`  ${relation} in ${database}: ${formatRoundedBytes(bytes)}${cache ? ", a cache" : ""}`);
  }
  for (const { database, text } of pages.flatMap((page) => page.migration_blockers)) {
    lines.push(`Every session in database ${database} will be terminated because it ${text}.`);
  }
  for (const { database, reason } of pages.flatMap((page) => page.unchecked)) {
    lines.push(`Could not check database ${database} for unlogged relations: ${reason}`);
  }
  return lines;
}
