/**
 * Applies changes to pgraft's own cluster-wide settings. There are two kinds: the typed properties of `[cluster]`, and
 * shared settings, which are stored as text and override the same setting in each node's file.
 *
 * @module
 */
import { didYouMean, MIN_HEARTBEATS } from "../../../base/mod.ts";
import type { ClusterSettings } from "../../../pg/cluster/mod.ts";
import type { SettingType } from "../../platform/config/sections/value_types.ts";
import { whyRemoved } from "../../platform/config/setting_names.ts";
import { CLUSTER_PROPERTIES, CLUSTER_SETTINGS, RAFT_SETTINGS } from "../../platform/config/settings.ts";
import {
  alwaysHasValue,
  findNearestSetting,
  leadsToArchive,
  SHARED_SETTINGS,
  withSharedSettings,
} from "../../platform/config/shared_settings.ts";
import { Problem } from "../../platform/http/problem.ts";
import type { LocalNode } from "../../platform/local_node.ts";
import { requireLevel } from "../../platform/state/propose.ts";
import type { ParameterChanges } from "./parameter_changes.ts";

/** They are checked against each other. */
export const TIMING_SETTINGS = ["raft.heartbeat_interval", "raft.election_timeout"];

function parseSetting(name: string, type: SettingType<unknown>, text: string | null): unknown {
  if (text === null) throw new Problem("bad_request", `${name} always has a value: give it another one`);
  const parsed = type.parse(text);
  if (parsed.ok) return parsed.value;
  // A URL may hold a password.
  const shown = leadsToArchive(name) ? "wrong" : JSON.stringify(text);
  throw new Problem("bad_request", `${name} is ${shown}; allowed: ${type.allowed}`);
}

export function clusterSettingsOf(
  node: LocalNode,
  current: ClusterSettings,
  changes: ParameterChanges,
): ClusterSettings {
  const next = { ...current };
  const shared = new Map(Object.entries(current.shared ?? {}));
  for (const [name, text] of Object.entries(changes)) {
    const property = CLUSTER_PROPERTIES.find((one) => CLUSTER_SETTINGS[one].key === name);
    const { type, level } = SHARED_SETTINGS.get(name)?.row ?? {};
    if (text !== null) requireLevel(node, name, property ? CLUSTER_SETTINGS[property].level : level);
    if (property === "preferredZone" && text === null) next.preferredZone = null;
    else if (property) Reflect.set(next, property, parseSetting(name, CLUSTER_SETTINGS[property].type, text));
    else if (!type) {
      throw new Problem(
        "bad_request",
        whyRemoved(name) ??
          `${JSON.stringify(name)} is no setting of the cluster${didYouMean(findNearestSetting(name))}`,
      );
    } else if (text === null && !alwaysHasValue(name)) shared.delete(name);
    else shared.set(name, type.format(parseSetting(name, type, text)));
  }
  if (TIMING_SETTINGS.some((name) => shared.has(name))) {
    // The two must fit on every node, so the cluster has both or neither.
    const { heartbeatIntervalMs, electionTimeoutMs } =
      withSharedSettings(node.settings.own, Object.fromEntries(shared)).raft;
    if (heartbeatIntervalMs * MIN_HEARTBEATS > electionTimeoutMs) {
      throw new Problem(
        "bad_request",
        `election_timeout (${electionTimeoutMs} ms) must be at least ${MIN_HEARTBEATS} times heartbeat_interval (${heartbeatIntervalMs} ms)`,
      );
    }
    const { format } = RAFT_SETTINGS.electionTimeoutMs.type;
    shared.set("raft.heartbeat_interval", format(heartbeatIntervalMs)).set(
      "raft.election_timeout",
      format(electionTimeoutMs),
    );
  }
  return { ...next, shared: Object.fromEntries([...shared].toSorted(([a], [b]) => a < b ? -1 : 1)) };
}
