/**
 * Applies changes to pgraft's own cluster-wide settings. There are two kinds: the typed properties of `[cluster]`, and
 * shared settings, which are stored as text and override the same setting in each node's file.
 *
 * @module
 */
import { didYouMean, MIN_HEARTBEATS } from "../../base/mod.ts";
import type { ClusterSettings } from "../../pg/cluster/mod.ts";
import { REPLICATED_PROPERTIES, REPLICATED_SETTINGS } from "../platform/config/sections/replicated.ts";
import type { SettingType } from "../platform/config/sections/value_types.ts";
import { RAFT_SETTINGS } from "../platform/config/settings.ts";
import {
  alwaysHasValue,
  isRepositorySetting,
  SHARED_SETTINGS,
  withSharedSettings,
} from "../platform/config/shared_settings.ts";
import { findNearestSetting } from "../platform/config/suggestions.ts";
import { Problem } from "../platform/http/problem.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { requireLevel } from "../platform/state/propose.ts";
import type { ParameterChanges } from "./parameters.ts";

const HEARTBEAT_INTERVAL = "raft.heartbeat_interval";
const ELECTION_TIMEOUT = "raft.election_timeout";
/** Raft's timing settings, which are valid only in relation to each other. */
export const TIMING_SETTINGS = [HEARTBEAT_INTERVAL, ELECTION_TIMEOUT];

/** Parses the value of a setting. Throws for null, so callers must first handle the settings that can be unset. */
function parseSetting(name: string, type: SettingType<unknown>, text: string | null): unknown {
  if (text === null) throw new Problem("bad_request", `${name} cannot be unset: specify a value`);
  const parsed = type.parse(text);
  if (parsed.ok) return parsed.value;

  // A URL may hold a password.
  const shown = isRepositorySetting(name) ? "" : ` ${JSON.stringify(text)}`;
  throw new Problem("bad_request", `Invalid value${shown} for ${name}; allowed: ${type.allowed}`);
}

/**
 * Returns the settings after a change. Null unsets a shared setting, so that each node's own value applies again.
 *
 * @throws {Problem} If a name or a value is invalid, or needs a higher feature level (the set of features that the
 * pgraft versions of all nodes support).
 */
export function changeClusterSettings(
  node: LocalNode,
  current: ClusterSettings,
  changes: ParameterChanges,
): ClusterSettings {
  const next = { ...current };
  const shared = new Map(Object.entries(current.shared ?? {}));
  for (const [name, text] of Object.entries(changes)) {
    const property = REPLICATED_PROPERTIES.find((candidate) => REPLICATED_SETTINGS[candidate].key === name);
    if (property) {
      const { type, level } = REPLICATED_SETTINGS[property];
      if (text !== null) requireLevel(node, name, level);
      const isUnset = text === null && !alwaysHasValue(name);
      // The value comes from this property's own parser, a relation that the compiler cannot follow.
      Reflect.set(next, property, isUnset ? null : parseSetting(name, type, text));
      continue;
    }

    const value = normalizeSharedSetting(node, name, text);
    if (value === null) shared.delete(name);
    else shared.set(name, value);
  }

  // This follows the loop, because one request may change both timing settings.
  if (TIMING_SETTINGS.some((name) => shared.has(name))) {
    for (const [name, value] of Object.entries(resolveTimingSettings(node, shared))) shared.set(name, value);
  }
  return { ...next, shared: Object.fromEntries([...shared].toSorted(([a], [b]) => a < b ? -1 : 1)) };
}

/** Validates a shared setting, and returns its canonical text; null if it is to be unset. */
function normalizeSharedSetting(node: LocalNode, name: string, text: string | null): string | null {
  const setting = SHARED_SETTINGS.get(name);
  if (!setting) {
    const unknown = `Unknown cluster setting ${JSON.stringify(name)}${didYouMean(findNearestSetting(name))}`;
    throw new Problem("bad_request", unknown);
  }

  const { type, level } = setting.definition;
  if (text !== null) requireLevel(node, name, level);
  if (text === null && !alwaysHasValue(name)) return null;
  return type.format(parseSetting(name, type, text));
}

/**
 * Validates the two timing settings, and returns both. If only one were shared, it could conflict with the other's
 * value in some node's own file.
 */
function resolveTimingSettings(node: LocalNode, shared: ReadonlyMap<string, string>): Record<string, string> {
  const { raft } = withSharedSettings(node.settings.own, Object.fromEntries(shared));
  const { heartbeatIntervalMs, electionTimeoutMs } = raft;
  if (heartbeatIntervalMs * MIN_HEARTBEATS > electionTimeoutMs) {
    throw new Problem(
      "bad_request",
      `election_timeout (${electionTimeoutMs} ms) must be at least ${MIN_HEARTBEATS} times ` +
        `heartbeat_interval (${heartbeatIntervalMs} ms)`,
    );
  }

  const { format } = RAFT_SETTINGS.electionTimeoutMs.type;
  return { [HEARTBEAT_INTERVAL]: format(heartbeatIntervalMs), [ELECTION_TIMEOUT]: format(electionTimeoutMs) };
}
