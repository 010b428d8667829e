/**
 * Looks up and compares versions of the cluster configuration. Every change appends a numbered version to the
 * replicated state, which retains the most recent ones.
 *
 * @module
 */
import { type ClusterSettings, type ClusterState, type ConfigVersion, newestConfig } from "../../pg/cluster/mod.ts";
import { hbaAsSettings } from "../platform/config/sections/hba.ts";
import { REPLICATED_PROPERTIES, REPLICATED_SETTINGS } from "../platform/config/sections/replicated.ts";
import type { SettingType } from "../platform/config/sections/value_types.ts";
import { Problem } from "../platform/http/problem.ts";

/** The content of a version, without its number, author and time. */
export type ConfigValues = Pick<ConfigVersion, "parameters" | "cluster" | "hba">;

/** One parameter or setting that differs between two versions. Null means that it is not set. */
export interface ParameterDifference {
  readonly name: string;
  readonly from: string | null;
  readonly to: string | null;
}

/** Returns the newest version. Throws before the bootstrap. */
export function currentClusterConfig(state: ClusterState): ConfigVersion {
  const newest = newestConfig(state);
  if (!newest) throw new Problem("conflict", "The database is not initialized yet");

  // A change of mode that races with the bootstrap creates no version, so `state.mode` is authoritative.
  const cluster = { ...newest.cluster, synchronousMode: state.mode };
  return { ...newest, cluster };
}

/** Returns a version from the configuration history. Throws if it never existed, or is no longer retained. */
export function getConfigVersion(state: ClusterState, version: number): ConfigVersion {
  const config = state.configs.find((candidate) => candidate.version === version);
  if (config) return config;

  const oldest = state.configs[0]?.version ?? 0;
  throw new Problem(
    "not_found",
    `Configuration version ${version} does not exist; available versions: ` +
      `${oldest} to ${newestConfig(state)?.version ?? 0}`,
  );
}

/** What differs between two sets of parameters, by name. */
export function diffParameters(
  from: Readonly<Record<string, string>>,
  to: Readonly<Record<string, string>>,
): ParameterDifference[] {
  const names = new Set([...Object.keys(from), ...Object.keys(to)]);
  return [...names].toSorted()
    .map((name) => ({ name, from: from[name] ?? null, to: to[name] ?? null }))
    .filter((difference) => difference.from !== difference.to);
}

/** Formats cluster-wide settings in the syntax of `[cluster]`. */
export function formatClusterSettings(settings: ClusterSettings): Record<string, string> {
  const formatted: Record<string, string> = {};
  for (const property of REPLICATED_PROPERTIES) {
    const value = settings[property];
    if (value === null || value === undefined) continue;

    const definition: { key: string; type: SettingType<unknown> } = REPLICATED_SETTINGS[property];
    formatted[definition.key] = definition.type.format(value);
  }
  return { ...formatted, ...settings.shared };
}

/** Merges a version's parameters, cluster settings and pg_hba rules into one record. Their names never collide. */
export function flattenConfigVersion({ parameters, cluster, hba }: ConfigValues): Record<string, string> {
  return { ...parameters, ...formatClusterSettings(cluster), ...hbaAsSettings(hba) };
}
