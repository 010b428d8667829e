/**
 * The manifest of `ctl config apply`: a YAML file that describes the desired state of a cluster.
 *
 * @module
 */
import { load } from "js-yaml";
import * as v from "valibot";
import { messageOf } from "../../../base/mod.ts";
import type { ConfigJson } from "../../../server/cluster_config/schemas.ts";
import { HBA_ORDER, HBA_PREFIX } from "../../../server/platform/config/sections/hba.ts";
import { alwaysHasValue, protectsBackups } from "../../../server/platform/config/shared_settings.ts";
import { usageFailure } from "../../framework/failure.ts";
import { listSettings } from "../config/format.ts";

/**
 * A custom parameter that lists the parameters of the last manifest, so that one which is removed from the manifest
 * can be reset. Being a parameter itself, the list is rolled back and restored together with them.
 */
export const APPLIED_NAMES = "pgraft_apply.parameters";

/** Settings by name. YAML parses `100` and `true` as a number and a boolean, but the API takes text. */
const TEXTS = v.record(
  v.string(),
  v.pipe(v.union([v.string(), v.number(), v.boolean()]), v.transform(String)),
);
const FLAG = v.optional(v.boolean(), false);
const NAMES = v.pipe(v.array(v.string()), v.nonEmpty("must not be empty"));

/** The format of a manifest. Anything that it omits is left unchanged. */
const FILE_SCHEMA = v.strictObject({
  users: v.optional(
    v.record(v.string(), v.strictObject({ password_file: v.string(), superuser: FLAG, createdb: FLAG })),
    {},
  ),
  databases: v.optional(
    v.record(v.string(), v.strictObject({ owner: v.string(), extensions: v.optional(v.array(v.string()), []) })),
    {},
  ),
  nodes: v.optional(NAMES),
  parameters: v.optional(TEXTS),
  hba: v.optional(NAMES),
  tune: FLAG,
  backup: v.optional(TEXTS),
  upgrade_to: v.optional(v.pipe(v.number(), v.integer(), v.minValue(10), v.maxValue(99))),
  upgrade_trusted_owners: v.optional(v.array(v.string())),
});
export type Manifest = v.InferOutput<typeof FILE_SCHEMA>;

/** Parses a manifest, or throws a usage failure that lists all its errors. */
export function parseManifest(text: string): Manifest {
  let data: unknown;
  try {
    data = load(text);
  } catch (error) {
    throw usageFailure(`Invalid YAML: ${messageOf(error).split("\n")[0]}`);
  }

  const result = v.safeParse(FILE_SCHEMA, data);
  if (result.success) return result.output;
  const problems = result.issues.map((issue) => {
    const isUnknownKey = issue.expected === "never";
    return `${v.getDotPath(issue) ?? "the file"}: ${isUnknownKey ? "unknown key" : issue.message}`;
  });
  throw usageFailure("The file is invalid, so nothing was changed:", ...problems);
}

/** Returns the assignments that give a configuration the manifest's parameters and rules. Null resets a setting. */
export function settingsToSend(
  config: Pick<ConfigJson, "cluster" | "parameters" | "hba">,
  { parameters, hba }: Pick<Manifest, "parameters" | "hba">,
): [string, string | null][] {
  const current = new Map(listSettings(config));
  const assignments = new Map<string, string | null>();

  if (parameters) {
    // Reset what the last manifest has set, unless this one sets it again below.
    for (const name of current.get(APPLIED_NAMES)?.split(" ") ?? []) {
      // Some settings cannot be unset, and a deleted line must never move the archive or let backups expire.
      const mayReset = !alwaysHasValue(name) && !protectsBackups(name);
      if (mayReset) assignments.set(name, null);
    }
    const listed = Object.entries(parameters).map(([name, value]) => [name.toLowerCase(), value] as const);
    for (const [name, value] of listed) assignments.set(name, value);
    const appliedNames = listed.map(([name]) => name).toSorted().join(" ");
    assignments.set(APPLIED_NAMES, appliedNames === "" ? null : appliedNames);
  }

  if (hba) {
    // The manifest's rules replace all existing ones.
    for (const { name } of config.hba) assignments.set(HBA_PREFIX + name, null);
    const names = hba.map((_, index) => `applied_${index + 1}`);
    for (const [index, rule] of hba.entries()) assignments.set(HBA_PREFIX + names[index], rule);
    assignments.set(HBA_ORDER, names.join(","));
  }

  // A setting that is not set needs no reset.
  return [...assignments].filter(([name, value]) => value !== null || current.has(name));
}
