/**
 * The view `pgraft.settings`. `ALTER SYSTEM` returns before pgraft has seen the value, so this is where a user learns
 * whether it was applied.
 *
 * @module
 */
import type { LocalNode } from "../../platform/local_node.ts";
import { type Guc, isApplied, showGuc } from "./gucs.ts";

/** A row of `pgraft.settings`. */
export interface SettingRow {
  readonly name: string;
  /** The applied value. */
  readonly setting: string;
  readonly unit: string | null;
  /** `node`, or `cluster` for a setting that all nodes share. */
  readonly scope: "node" | "cluster";
  /** When a change takes effect: `live`; `restart`, for a change in pgraft's own file; `none` if the value is fixed. */
  readonly change: "live" | "restart" | "none";
  /** The value in PostgreSQL's configuration files; null if unset. */
  readonly file_setting: string | null;
  /** `applied`, `refused`, or `ignored` for a legacy name that is ignored. */
  readonly state: "applied" | "refused" | "ignored";
  /** Why it is refused or ignored; null if it isn't. */
  readonly reason: string | null;
  readonly description: string;
}

/** What PostgreSQL's files have for one parameter. */
interface FileEntry {
  /** The value that a user has set, for example with `ALTER SYSTEM`. It takes precedence over the default. */
  readonly userValue: string | undefined;
  /** The default that pgraft has written. */
  readonly defaultValue: string | undefined;
  /** Why the user's value was refused. */
  readonly refusal: string | undefined;
}

/** Builds a parameter's row. `entry` is null until the files have been read. */
export function settingRowOf(guc: Guc, node: LocalNode, entry: FileEntry | null): SettingRow {
  const { name, kind, description } = guc;
  return {
    name,
    setting: showGuc(guc, node),
    unit: kind === "live" && guc.setting.property.endsWith("Ms") ? "ms" : null,
    scope: kind === "live" || kind === "shown" ? "cluster" : "node",
    change: kind === "live" || kind === "restart" ? kind : "none",
    file_setting: entry?.userValue ?? entry?.defaultValue ?? null,
    ...statusOf(guc, node, entry),
    description,
  };
}

function statusOf(guc: Guc, node: LocalNode, entry: FileEntry | null): Pick<SettingRow, "state" | "reason"> {
  const text = entry?.userValue;
  if (text !== undefined && !isApplied(guc, text, node)) {
    // The user's value does not apply. Unless a refusal was recorded, the cluster's value has overridden it.
    // This case comes first, so that an attempt to change an ignored parameter also shows as refused.
    const applied = showGuc(guc, node);
    const overridden =
      `"${text}" in this server's configuration files is overridden by the cluster value ${applied}, which ` +
      "was set elsewhere or later";
    return { state: "refused", reason: entry?.refusal ?? overridden };
  }
  if (guc.kind === "inert") return { state: "ignored", reason: guc.why };
  return { state: "applied", reason: null };
}
