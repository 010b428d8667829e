/**
 * Converts versions of the cluster configuration to API responses. A value may contain a password or a key, so callers
 * who are not administrators must get a response through one of the `hide` functions.
 *
 * @module
 */
import type { ConfigVersion } from "../../../pg/cluster/mod.ts";
import type { JsonOf } from "../../platform/http/contract.ts";
import { diffParameters, flattenConfigVersion, formatClusterSettings } from "../config/versions.ts";
import type { Ha } from "../ha.ts";
import { memberConfigToJson } from "../local_settings.ts";
import type { CONFIG_VERSIONS_RESPONSE, ConfigChangeJson, ConfigHeadJson, ConfigJson } from "../schemas.ts";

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
  const versions = configs.map((config, index) => ({
    ...configHeadToJson(config),
    changes: changesOf(config, configs[index - 1]),
  }));
  return { versions: versions.toReversed() };
}

/** Lists what a version changed; null if that is unknown because its predecessor is no longer retained. */
function changesOf(config: ConfigVersion, previous: ConfigVersion | undefined): ConfigChangeJson[] | null {
  if (!previous && config.version > 1) return null;
  const previousValues = previous ? flattenConfigVersion(previous) : {};
  return diffParameters(previousValues, flattenConfigVersion(config));
}

/** Keeps only the names of the parameters and pg_hba rules. */
export function hideConfigValues(config: ConfigJson): ConfigJson {
  const parameters = Object.fromEntries(Object.keys(config.parameters).map((name) => [name, null]));
  const hba = config.hba.map(({ name }) => ({ name, rule: null }));
  return { ...config, parameters, hba };
}

/** Keeps only the names of what each version has changed. */
export function hideChangedValues(
  history: JsonOf<typeof CONFIG_VERSIONS_RESPONSE>,
): JsonOf<typeof CONFIG_VERSIONS_RESPONSE> {
  const versions = history.versions.map(({ changes, ...head }) => ({
    ...head,
    changes: changes && changes.map(({ name }) => ({ name })),
  }));
  return { versions };
}
