import type { ClusterSettings, ConfigVersion } from "../../pg/cluster/mod.ts";
import {
  CLUSTER_SETTING_NAMES,
  CLUSTER_SETTINGS,
  hbaAsSettings,
  type SettingType,
} from "../config/mod.ts";
import { Problem } from "../request/mod.ts";

const {
  synchronousMode: MODE,
  maximumLagBytes: LAG,
  stallTimeoutMs: STALL,
  kvQuotaBytes: QUOTA,
} = CLUSTER_SETTINGS;

/** New values of cluster-wide settings, in the syntax of `[cluster]`. */
export type ClusterChanges = Readonly<Record<string, string>>;

/**
 * Parses cluster-wide settings.
 *
 * @throws {Problem} If a name is unknown or a value is invalid.
 */
export function parseClusterChanges(
  changes: ClusterChanges,
): Partial<ClusterSettings> {
  const unknown = Object.keys(changes).find((name) =>
    !CLUSTER_SETTING_NAMES.includes(name)
  );
  if (unknown !== undefined) {
    throw new Problem(
      "bad_request",
      `${JSON.stringify(unknown)} is no setting of the cluster; there are ${
        CLUSTER_SETTING_NAMES.join(", ")
      }`,
    );
  }
  const mode = changes[MODE.key];
  const lag = changes[LAG.key];
  const stall = changes[STALL.key];
  const quota = changes[QUOTA.key];
  return {
    ...mode === undefined
      ? {}
      : { synchronousMode: read(MODE.key, MODE.type, mode) },
    ...lag === undefined
      ? {}
      : { maximumLagBytes: read(LAG.key, LAG.type, lag) },
    ...stall === undefined
      ? {}
      : { stallTimeoutMs: read(STALL.key, STALL.type, stall) },
    ...quota === undefined
      ? {}
      : { kvQuotaBytes: read(QUOTA.key, QUOTA.type, quota) },
  };
}

function read<T>(name: string, type: SettingType<T>, text: string): T {
  const parsed = type.parse(text);
  if (parsed.ok) return parsed.value;
  throw new Problem(
    "bad_request",
    `${name} is ${JSON.stringify(text)}; allowed: ${type.allowed}`,
  );
}

/** Formats cluster-wide settings in the syntax of `[cluster]`. */
export function formatClusterSettings(
  { synchronousMode, maximumLagBytes, stallTimeoutMs, kvQuotaBytes }:
    ClusterSettings,
): Record<string, string> {
  return {
    [MODE.key]: MODE.type.format(synchronousMode),
    [LAG.key]: LAG.type.format(maximumLagBytes),
    [STALL.key]: STALL.type.format(stallTimeoutMs),
    [QUOTA.key]: QUOTA.type.format(kvQuotaBytes),
  };
}

/** Merges a version's PostgreSQL parameters and cluster settings into one record. Their names never collide. */
export function flattenConfigVersion(
  { parameters, cluster, hba }: Pick<
    ConfigVersion,
    "parameters" | "cluster" | "hba"
  >,
): Record<string, string> {
  return {
    ...parameters,
    ...formatClusterSettings(cluster),
    ...hbaAsSettings(hba),
  };
}
