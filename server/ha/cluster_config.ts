import {
  type ClusterSettings,
  type ClusterState,
  type ConfigVersion,
  type NamedHbaRule,
  newestConfig,
  type SyncMode,
} from "../../pg/cluster/mod.ts";
import { ownedReason } from "../../pg/instance/mod.ts";
import { HBA_PREFIX, hbaAsSettings, whyNoHbaRule } from "../platform/config/setting_names.ts";
import { CLUSTER_SETTING_NAMES, CLUSTER_SETTINGS } from "../platform/config/settings.ts";
import type { SettingType } from "../platform/config/value_types.ts";
import { Problem } from "../platform/http/problem.ts";
import type { Ha } from "./ha.ts";
import { refuseSyncRaces } from "./local_postgres.ts";
import { proposeRequest } from "./operator_requests.ts";

/** How many parameters may be set. */
const MAX_PARAMETERS = 500;
/** The maximum length of a value, which must fit on one line of the configuration file. */
const MAX_VALUE_CHARS = 4000;
const NAME = /^[a-z_][\w$]*(\.[a-z_][\w$]*)*$/;
const MAX_RULES = 500;
const MAX_RULE_CHARS = 4000;
const RULE_NAME = /^[a-z_][\w.-]{0,62}$/i;

/** New parameter values. Null resets a parameter to PostgreSQL's default. */
export type ParameterChanges = Readonly<Record<string, string | null>>;

/** A change of the configuration of the whole cluster. */
export interface ConfigChange {
  /** All of PostgreSQL's parameters when `replaces`, else those that change. */
  readonly parameters: ParameterChanges;
  readonly replaces: boolean;
  /** The cluster settings that change. */
  readonly cluster: Partial<ClusterSettings>;
  /** Null leaves the pg_hba rules as they are. */
  readonly hba: HbaChange | null;
  readonly author: string;
  readonly comment: string;
  /** The version that the change is based on; null for any. */
  readonly expectedVersion: number | null;
}

/** One parameter or setting that differs between two versions. */
interface ParameterDifference {
  readonly name: string;
  readonly from: string | null;
  readonly to: string | null;
}

export function currentClusterConfig(state: ClusterState): ConfigVersion {
  const newest = newestConfig(state);
  if (!newest) throw new Problem("conflict", "There is no database yet");
  // A change of mode that races with the bootstrap creates no version.
  const cluster = { ...newest.cluster, synchronousMode: state.mode };
  return { ...newest, cluster };
}

/** Returns a version from the configuration history. */
export function getConfigVersion(state: ClusterState, version: number): ConfigVersion {
  const found = state.configs.find((one) => one.version === version);
  if (found) return found;
  const oldest = state.configs[0]?.version ?? 0;
  throw new Problem(
    "not_found",
    `Version ${version} of the configuration is not known; there are ${oldest} to ${newestConfig(state)?.version ?? 0}`,
  );
}

/** What differs between two sets of parameters, by name. */
export function diffParameters(
  from: Readonly<Record<string, string>>,
  to: Readonly<Record<string, string>>,
): ParameterDifference[] {
  const names = new Set([...Object.keys(from), ...Object.keys(to)]);
  return [...names].toSorted().flatMap((name) => {
    const [before = null, after = null] = [from[name], to[name]];
    return before === after ? [] : [{ name, from: before, to: after }];
  });
}

type ConfigValues = Pick<ConfigVersion, "parameters" | "cluster" | "hba">;

/** A change that has passed all checks. */
interface CheckedConfigChange {
  readonly current: ConfigVersion;
  readonly next: ConfigValues;
  readonly changes: readonly ParameterDifference[];
}

/**
 * Checks a change of the configuration, and changes nothing.
 *
 * @throws {Problem} If pgraft owns a parameter, or PostgreSQL rejects its value.
 */
export async function checkConfigChange(ha: Ha, request: ConfigChange): Promise<CheckedConfigChange> {
  await ha.confirm();
  const state = ha.state();
  const current = currentClusterConfig(state);
  const { expectedVersion } = request;
  if (expectedVersion !== null && expectedVersion !== current.version) {
    throw new Problem(
      "precondition_failed",
      `The configuration has version ${current.version} by now, not ${expectedVersion}; decide anew`,
      { extra: { version: current.version } },
    );
  }
  const cluster = { ...current.cluster, ...request.cluster };
  const next = {
    parameters: parametersOf(request, current),
    cluster,
    hba: request.hba ? changeHbaRules(current.hba, request.hba) : current.hba,
  };
  const changes = diffParameters(flattenConfigVersion(current), flattenConfigVersion(next));
  if (changes.length > 0) {
    await validateParameters(ha, current, next);
    if (cluster.synchronousMode !== "off") refuseSyncRaces(state);
  }
  return { current, next, changes };
}

/**
 * Changes the cluster settings and the PostgreSQL parameters of all members. Returns the version in force afterwards,
 * which is the old one if nothing differs.
 *
 * @throws {Problem} As {@linkcode checkConfigChange} does.
 */
export async function changeConfig(ha: Ha, request: ConfigChange): Promise<ConfigVersion> {
  const { current, next, changes } = await checkConfigChange(ha, request);
  if (changes.length === 0) return current;
  const { author, comment } = request;
  await proposeRequest(ha, { type: "configure", after: current.version, ...next, author, comment, atMs: Date.now() });
  return getConfigVersion(ha.state(), current.version + 1);
}

/** Sets the synchronous mode. The policy then adjusts the sync rule. */
export async function setSynchronousMode(
  ha: Ha,
  mode: SyncMode,
  by: { readonly author: string; readonly comment: string },
): Promise<void> {
  await ha.confirm();
  if (newestConfig(ha.state()) !== null) {
    await changeConfig(ha, {
      parameters: {},
      replaces: false,
      cluster: { synchronousMode: mode },
      hba: null,
      ...by,
      expectedVersion: null,
    });
    return;
  }
  // The first configuration version will record the mode.
  if (mode !== "off") refuseSyncRaces(ha.state());
  await proposeRequest(ha, { type: "mode", mode });
}

function parametersOf({ parameters: changes, replaces }: ConfigChange, current: ConfigVersion): Record<string, string> {
  const parameters = new Map(replaces ? [] : Object.entries(current.parameters));
  const faults: string[] = [];
  for (const [given, value] of Object.entries(changes)) {
    const name = given.toLowerCase();
    const fault = faultOf(name, value);
    if (fault !== null) faults.push(fault);
    else if (value === null) parameters.delete(name);
    else parameters.set(name, value);
  }
  if (parameters.size > MAX_PARAMETERS) faults.push(`more than ${MAX_PARAMETERS} parameters`);
  if (faults.length > 0) throw new Problem("bad_request", faults.join("; "));
  return Object.fromEntries([...parameters].toSorted(([a], [b]) => a < b ? -1 : 1));
}

function faultOf(name: string, value: string | null): string | null {
  if (!NAME.test(name)) return `${JSON.stringify(name)} is no parameter's name`;
  const reason = ownedReason(name);
  if (reason !== null) return `${name} is pgraft's own: ${reason}`;
  if (CLUSTER_SETTING_NAMES.includes(name)) {
    return `${name} is no parameter of PostgreSQL but a setting of the cluster, which has a value always`;
  }
  if (value === null) return null;
  if (name.startsWith(HBA_PREFIX)) return `${name} is a pg_hba rule: send it in "hba", not in "parameters"`;
  if (value.length > MAX_VALUE_CHARS) return `${name}: a value has at most ${MAX_VALUE_CHARS} characters`;
  // deno-lint-ignore no-control-regex
  return /[\x00-\x1f]/.test(value) ? `${name}: a value has no line breaks or control characters` : null;
}

/** Lets PostgreSQL validate the parameters before anything is changed. */
async function validateParameters(ha: Ha, current: ConfigVersion, { parameters, hba }: ConfigValues): Promise<void> {
  const hasNewParameters = diffParameters(current.parameters, parameters).length > 0;
  const hasNewRules = hba !== current.hba;
  if (!hasNewParameters && !hasNewRules) return;
  if (ha.local === null) {
    throw new Problem(
      "conflict",
      "A witness has no PostgreSQL to check parameters and pg_hba rules with: send the change to a node that has one",
    );
  }
  const faults = await Promise.all([
    hasNewParameters ? ha.local.instance.files.checkParameters(new Map(Object.entries(parameters))) : null,
    hasNewRules ? ha.local.instance.files.checkRules(hba) : null,
  ]);
  const why = faults.filter((fault) => fault !== null).join("; ");
  if (why === "") return;
  throw new Problem("bad_request", `PostgreSQL refuses this: ${why}`);
}

/** The settings of `[cluster]` that all nodes share. */
export const SHARED_SETTINGS = [
  "synchronousMode",
  "maximumLagBytes",
  "stallTimeoutMs",
  "kvQuotaBytes",
] as const satisfies (keyof ClusterSettings)[];

/** New values of cluster-wide settings, in the syntax of `[cluster]`. */
type ClusterChanges = Readonly<Record<string, string>>;

/**
 * Parses cluster-wide settings.
 *
 * @throws {Problem} If a name is unknown or a value is invalid.
 */
export function parseClusterChanges(changes: ClusterChanges): Partial<ClusterSettings> {
  const unknown = Object.keys(changes).find((name) => !CLUSTER_SETTING_NAMES.includes(name));
  if (unknown !== undefined) {
    throw new Problem(
      "bad_request",
      `${JSON.stringify(unknown)} is no setting of the cluster; there are ${CLUSTER_SETTING_NAMES.join(", ")}`,
    );
  }
  return Object.fromEntries(SHARED_SETTINGS.flatMap((property) => {
    const { key, type } = CLUSTER_SETTINGS[property];
    const text = changes[key];
    if (text === undefined) return [];
    const parsed = type.parse(text);
    if (parsed.ok) return [[property, parsed.value]];
    throw new Problem("bad_request", `${key} is ${JSON.stringify(text)}; allowed: ${type.allowed}`);
  }));
}

/** Formats cluster-wide settings in the syntax of `[cluster]`. */
export function formatClusterSettings(settings: ClusterSettings): Record<string, string> {
  return Object.fromEntries(SHARED_SETTINGS.map((property) => {
    const { key, type }: { key: string; type: SettingType<unknown> } = CLUSTER_SETTINGS[property];
    return [key, type.format(settings[property])];
  }));
}

/** Merges a version's PostgreSQL parameters and cluster settings into one record. Their names never collide. */
export function flattenConfigVersion({ parameters, cluster, hba }: ConfigValues): Record<string, string> {
  return { ...parameters, ...formatClusterSettings(cluster), ...hbaAsSettings(hba) };
}

/** A change of the cluster's pg_hba rules. */
export type HbaChange =
  | { readonly kind: "replace"; readonly rules: readonly NamedHbaRule[] }
  | {
    readonly kind: "edit";
    /** Rules by name; null removes one. A changed rule keeps its place, and a new one goes last. */
    readonly rules: Readonly<Record<string, string | null>>;
    /** The names of rules that move to the top, in this order. */
    readonly order: readonly string[];
  };

/**
 * Applies a change to a list of rules.
 *
 * @throws {Problem} When the change names a rule that does not exist, or a rule is malformed.
 */
export function changeHbaRules(current: readonly NamedHbaRule[], change: HbaChange): readonly NamedHbaRule[] {
  if (change.kind === "replace") return change.rules;
  const rules = new Map(current.map(({ name, rule }) => [name, rule]));
  const existing = (name: string): NamedHbaRule => {
    const rule = rules.get(name);
    if (rule !== undefined) return { name, rule };
    throw refusal(name, "does not exist: pgraft ctl config show lists the rules");
  };
  for (const [name, rule] of Object.entries(change.rules)) {
    if (rule === null) {
      rules.delete(existing(name).name);
      continue;
    }
    const why = rules.has(name) || RULE_NAME.test(name)
      ? whyMalformed(rule)
      : "needs another name: a letter, then letters, digits, _, . and -";
    if (why !== null) throw refusal(name, why);
    rules.set(name, rule);
  }
  if (rules.size > MAX_RULES) throw new Problem("bad_request", `There may be at most ${MAX_RULES} pg_hba rules`);
  return [...new Set([...change.order, ...rules.keys()])].map(existing);
}

function whyMalformed(rule: string): string | null {
  return rule.length > MAX_RULE_CHARS ? `has more than ${MAX_RULE_CHARS} characters` : whyNoHbaRule(rule);
}

function refusal(name: string, why: string): Problem {
  return new Problem("bad_request", `The pg_hba rule ${JSON.stringify(name)} ${why}`);
}
