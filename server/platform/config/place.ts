/**
 * Converts a node's place in the cluster between its settings and the form that the replicated state stores.
 *
 * @module
 */
import type { Locality } from "../../../pg/cluster/mod.ts";
import type { NodeConfig } from "./node_config.ts";
import type { SettingTexts } from "./setting_texts.ts";

/** Builds a `Locality` without keys for the values that are not set. */
export function toPlace(
  { zone, site, isReplica }: {
    readonly zone?: string | null | undefined;
    readonly site?: string | null | undefined;
    readonly isReplica?: boolean | undefined;
  },
): Locality {
  const place: { zone?: string; site?: string; isReplica?: true } = {};
  if (zone) place.zone = zone;
  if (site) place.site = site;
  if (isReplica) place.isReplica = true;
  return place;
}

/** The place in a node's settings. Unlike `LocalNode.place`, it keeps a default site that was set explicitly. */
export function namedPlace({ node }: NodeConfig): Locality {
  return toPlace({ ...node, isReplica: node.replica });
}

/** Converts a node's place to settings, omitting those that are not set. */
export function placeSettings({ zone, site, isReplica }: Locality): SettingTexts {
  const settings: Record<string, string> = {};
  if (zone) settings["node.zone"] = zone;
  if (site) settings["node.site"] = site;
  if (isReplica) settings["node.replica"] = "true";
  return settings;
}
