/**
 * Formats the cluster-wide configuration: its settings, their changes, and how far the members have applied them.
 *
 * @module
 */
import type { ConfigChangeJson, ConfigHeadJson, ConfigJson } from "../../../server/cluster_config/schemas.ts";
import { hbaAsSettings } from "../../../server/platform/config/sections/hba.ts";
import { escapeLine } from "../../framework/text.ts";
import type { CtlSession } from "../session.ts";
import { formatCell } from "../table.ts";

/** Printed for a value that the node reveals only to administrators. */
export const HIDDEN_VALUE = "(visible to administrators only)";

/** Lists the cluster settings, PostgreSQL's parameters and the pg_hba rules as pairs of name and value. */
export function listSettings(config: Pick<ConfigJson, "cluster" | "parameters" | "hba">): [string, string][] {
  return [config.cluster, config.parameters, hbaAsSettings(config.hba)].flatMap((section) => Object.entries(section))
    .map(([name, text]) => [name, text ?? HIDDEN_VALUE]);
}

export function formatSetting([name, text]: [string, string]): string {
  return escapeLine(`${name} = ${text}`);
}

/** Lists what differs between two sets of settings. */
export function diffSettings(
  before: ReadonlyMap<string, string>,
  after: ReadonlyMap<string, string>,
): ConfigChangeJson[] {
  const names = [...new Set([...before.keys(), ...after.keys()])].toSorted();
  return names.filter((name) => before.get(name) !== after.get(name)).map((name) => ({
    name,
    from: before.get(name) ?? null,
    to: after.get(name) ?? null,
  }));
}

/** Formats one line of a diff: `+` for an added setting, `-` for a removed one, and `~` for a changed one. */
export function formatConfigChange({ name, from = null, to = null }: ConfigChangeJson): string {
  // The API withholds both values of a setting that the caller may not see.
  const isHidden = from === null && to === null;
  if (isHidden) return escapeLine(`~ ${name} ${HIDDEN_VALUE}`);
  if (to === null) return escapeLine(`- ${name} = ${from}`);
  if (from === null) return escapeLine(`+ ${name} = ${to}`);
  return escapeLine(`~ ${name} = ${to} (was ${from})`);
}

/** Formats a version's number, time, author and comment as one line. */
export function formatVersionHeader(config: ConfigHeadJson): string {
  const { at_ms: atMs, comment } = config;
  const note = comment === "" ? "" : `: ${comment}`;
  return escapeLine(
    `Version ${config.version}, ${new Date(atMs).toISOString()}, by ${formatCell(config.author)}${note}`,
  );
}

/** Describes the members that have not fully applied the current version. */
export function pendingMemberLines(session: CtlSession, config: ConfigJson): string[] {
  const lines: string[] = [];
  for (const member of config.members) {
    const { id, error, version } = member;
    const needRestart = member.pending_restart;
    // PostgreSQL requires limits such as max_connections to be at least as high on a standby as on the primary.
    const needPrimary = member.pending_on_primary;
    const name = session.nameOf(id);
    if (version !== config.version) lines.push(`${name} is still on configuration version ${version}`);
    if (needRestart.length > 0) lines.push(`${name} requires a restart to apply: ${needRestart.join(", ")}`);
    if (needPrimary.length > 0) {
      lines.push(`${name} cannot lower these parameters until the primary has lowered them: ${needPrimary.join(", ")}`);
    }
    if (error !== null) lines.push(`${name}: ${error}`);
  }
  return lines.map(escapeLine);
}
