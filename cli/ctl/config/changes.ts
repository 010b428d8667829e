/**
 * Reads and changes the cluster-wide configuration. The configuration is versioned, and each change names
 * the version that it expects, so that two operators cannot overwrite each other's changes.
 *
 * @module
 */
import { splitCommaList } from "../../../base/mod.ts";
import type { BodyFor, ResponseFrom } from "../../../server/api/mod.ts";
import type { ConfigJson } from "../../../server/cluster_config/schemas.ts";
import { ASYNCHRONOUS_DETAIL } from "../../../server/ha/policy_messages.ts";
import { HBA_ORDER, HBA_PREFIX } from "../../../server/platform/config/sections/hba.ts";
import { CLUSTER_SETTINGS } from "../../../server/platform/config/settings.ts";
import { isClusterSetting } from "../../../server/platform/config/shared_settings.ts";
import type { Outcome } from "../../framework/command.ts";
import { EXIT } from "../../framework/failure.ts";
import { escapeLine } from "../../framework/text.ts";
import { describeArchiveEnd } from "../backup/setup.ts";
import { type CtlSession, currentAuthor } from "../session.ts";
import { formatConfigChange } from "./format.ts";

/** Reads a version of the configuration; null for the current one. */
export function fetchConfig(session: CtlSession, version: number | null): Promise<ConfigJson> {
  return session.client.call("GET /v1/config", { version });
}

interface ChangeOptions {
  /** The reason for the change, for the history. */
  readonly comment?: string | null;
  /** The version that the change is based on; by default the current one. */
  readonly expect?: number | null;
  readonly dryRun?: boolean;
}

/** Sends a change with a version check, and prints the result. */
export async function submitConfigChange(
  session: CtlSession,
  route: "POST /v1/config" | "POST /v1/config/rollback",
  body: BodyFor<typeof route>,
  { comment, expect, dryRun = false }: ChangeOptions = {},
): Outcome {
  const { version } = await fetchConfig(session, null);
  const change = {
    ...body,
    author: currentAuthor(session),
    comment: comment ?? "",
    expected_version: expect ?? version,
  };
  const request = { body: dryRun ? { ...change, dry_run: true } : change };
  const response = await session.client.call(route, request, "pgraft ctl config history");

  const lines = response.changes.map(formatConfigChange);
  if (dryRun && lines.length > 0) {
    const restarts = (response.needs_restart ?? []).map((name) => `${name} takes effect after a restart.`);
    return await session.printDryRun([...lines, ...restarts]);
  }
  return await printConfigOutcome(session, response);
}

/** Sums up a change. A pending restart takes precedence over members that have missed or rejected the version. */
function outcomeHeadline(
  version: number,
  outcome: { readonly hasChanges: boolean; readonly needsRestart: boolean; readonly hasExceptions: boolean },
): string {
  if (!outcome.hasChanges) return "No changes to apply";
  if (outcome.needsRestart) return `Version ${version} is stored`;
  if (outcome.hasExceptions) return `Version ${version} is stored, but not applied on all nodes`;
  return `Version ${version} is applied`;
}

/** Prints where a new version was applied. Returns a failure code if a member has rejected it. */
export async function printConfigOutcome(session: CtlSession, response: ResponseFrom<"POST /v1/config">): Outcome {
  const { version, changes, missing = [] } = response;
  // A member that still has an older version reports nothing about this one.
  const members = response.members.filter((member) => member.version >= version);
  const refusals = members.filter(({ error }) => error !== null).map(({ id, error }) =>
    `${session.nameOf(id)} rejected the change: ${error}`
  );
  const pending = new Set(members.flatMap((member) => [...member.pending_restart, ...member.pending_on_primary]));
  const needRestart = changes.filter(({ name }) => pending.has(name)).map(({ name }) => name);
  const exceptions = [
    ...missing.map(({ node, reason }) => `${node} will apply the change later. ${reason}`),
    ...refusals,
  ];

  const headline = outcomeHeadline(version, {
    hasChanges: changes.length > 0,
    needsRestart: needRestart.length > 0,
    hasExceptions: exceptions.length > 0,
  });
  const lines = [headline, ...changes.map(formatConfigChange), ...exceptions.map(escapeLine)];
  if (needRestart.length > 0) {
    lines.push(`A restart is required for ${needRestart.join(", ")}: run pgraft ctl restart --pending`);
  }
  await session.printSuccess(response, lines);

  const becomesAsynchronous = changes.some(({ name, to }) =>
    name === CLUSTER_SETTINGS.synchronousMode.key && to === "off"
  );
  if (becomesAsynchronous) await session.note(ASYNCHRONOUS_DETAIL);

  // If nothing has changed, a refusal concerns an earlier change, and is not this command's failure.
  const wasRejected = refusals.length > 0 && changes.length > 0;
  return wasRejected ? EXIT.failure : EXIT.ok;
}

/** Sorts assignments into the fields of `POST /v1/config`. A null value resets a setting, or removes a rule. */
export function configChangeBody(assignments: readonly [string, string | null][]): BodyFor<"POST /v1/config"> {
  const body: {
    parameters: Record<string, string | null>;
    cluster: Record<string, string | null>;
    hba?: Record<string, string | null>;
    hba_order?: string[];
  } = { parameters: {}, cluster: {} };
  for (const [name, text] of assignments) {
    if (name.startsWith(HBA_PREFIX)) body.hba = { ...body.hba, [name.slice(HBA_PREFIX.length)]: text };
    else if (text !== null && name === HBA_ORDER) body.hba_order = splitCommaList(text);
    else if (isClusterSetting(name)) body.cluster[name] = text;
    else body.parameters[name] = text;
  }
  return body;
}

/** Returns a warning if a new value of `backup.repository` would end the current archive. */
export async function archiveWarnings(
  { client }: CtlSession,
  repository: string | null | undefined,
): Promise<string[]> {
  if (typeof repository !== "string") return [];
  const { archive } = await client.call("GET /v1/backups");
  return archive && archive.repository !== repository ? [describeArchiveEnd(archive.repository)] : [];
}
