/**
 * Converts versions of the cluster configuration to API responses. They contain every value; the routes hide the values
 * from callers who are not administrators.
 *
 * @module
 */
import type { ConfigVersion } from "../../../pg/cluster/mod.ts";
import type { JsonOf } from "../../platform/http/contract.ts";
import { diffParameters, flattenConfigVersion, formatClusterSettings } from "../config/versions.ts";
import type { Ha } from "../ha.ts";
import { memberConfigToJson } from "../member_settings.ts";
import type { CONFIG_VERSIONS_RESPONSE, ConfigHeadJson, ConfigJson } from "../schemas.ts";

/** A configuration version, and each member's progress in applying the current one (`/v1/config`). */
export function configToJson(ha: Ha, config: ConfigVersion): Required<ConfigJson> {
  const members = [...ha.state().members.keys()].toSorted((a, b) => a - b);
  return {
    ...configHeadToJson(config),
    parameters: config.parameters,
    hba: config.hba,
    cluster: formatClusterSettings(config.cluster),
    members: members.map((id) => ({ id, ...memberConfigToJson(ha.reports.report(id)?.config) })),
  };
}

function configHeadToJson({ version, author, comment, atMs }: ConfigVersion): ConfigHeadJson {
  return { version, author, comment, at_ms: atMs };
}

/** The retained versions, newest first, each with its changes (`/v1/config/history`). */
export function configVersionsToJson(ha: Ha): JsonOf<typeof CONFIG_VERSIONS_RESPONSE> {
  const { configs } = ha.state();
  const values = configs.map(flattenConfigVersion);
  const versions = configs.map((config, index) => ({
    ...configHeadToJson(config),
    // The changes of the oldest version are unknown once its predecessor is dropped.
    changes: index === 0 && config.version > 1
      ? null
      : diffParameters(values[index - 1] ?? {}, flattenConfigVersion(config)),
  }));
  return { versions: versions.toReversed() };
}
