import { didYouMean, findNearestWord, MIN_HEARTBEATS } from "../../../base/mod.ts";
import {
  addConfig,
  type ClusterSettings,
  type ClusterState,
  type ConfigVersion,
  type NamedHbaRule,
  newestConfig,
  type SyncMode,
  zonesOf,
} from "../../../pg/cluster/mod.ts";
import { librariesOf, ownedReason } from "../../../pg/instance/mod.ts";
import { HBA_PREFIX, hbaAsSettings, whyNoHbaRule, whyRemoved } from "../../platform/config/setting_names.ts";
import { CLUSTER_PROPERTIES, CLUSTER_SETTINGS, RAFT_SETTINGS } from "../../platform/config/settings.ts";
import {
  alwaysHasValue,
  findNearestSetting,
  isClusterSetting,
  leadsToArchive,
  SHARED_SETTINGS,
  whyNoParameter,
  withSharedSettings,
} from "../../platform/config/shared_settings.ts";
import type { SettingType } from "../../platform/config/sections/value_types.ts";
import { Problem } from "../../platform/http/problem.ts";
import type { LocalNode } from "../../platform/local_node.ts";
import { MEMBER_TABLE } from "../../platform/state/parts.ts";
import { requireLevel } from "../../platform/state/propose.ts";
import { findRulesTrap, findValueTrap, withNearestMethod } from "../postgres/unsafe_parameters.ts";
import type { Ha } from "../ha.ts";
import { refuseUnfitLayout } from "../availability/layout.ts";
import { refuseSyncRaces } from "../postgres/local_postgres.ts";
import { proposeRequest } from "../requests/operator_requests.ts";
import { wouldModeStopWrites } from "../request_checks.ts";

/** How many parameters may be set. */
const MAX_PARAMETERS = 500;
/** The maximum length of a value, which must fit on one line of the configuration file. */
const MAX_VALUE_CHARS = 4000;
const NAME = /^[a-z_][\w$]*(\.[a-z_][\w$]*)*$/;
/** They are checked against each other. */
export const TIMING_SETTINGS = ["raft.heartbeat_interval", "raft.election_timeout"];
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
  /** The settings of pgraft that change, as in a node's file. With null, each node's own value counts again. */
  readonly cluster: ParameterChanges;
  /** Null leaves the pg_hba rules as they are. */
  readonly hba: HbaChange | null;
  readonly author: string;
  readonly comment: string;
  /** The version that the change is based on; null for any. */
  readonly expectedVersion: number | null;
}

export const NO_CHANGE: ConfigChange = {
  parameters: {},
  replaces: false,
  cluster: {},
  hba: null,
  author: "",
  comment: "",
  expectedVersion: null,
};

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
export interface CheckedConfigChange {
  readonly request: ConfigChange;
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
  const cluster = clusterSettingsOf(ha.node, current.cluster, request.cluster);
  const next = {
    parameters: parametersOf(request, current),
    cluster,
    hba: request.hba ? changeHbaRules(current.hba, request.hba) : current.hba,
  };
  const changes = diffParameters(flattenConfigVersion(current), flattenConfigVersion(next));
  if (changes.length > 0) {
    refuseTraps(changes);
    refuseZoneSettings(ha, current, next);
    if (wouldModeStopWrites(state, ha.reports.observations(), cluster.synchronousMode)) {
      throw new Problem(
        "conflict",
        `Writes would stop: too few standbys stream for mode ${cluster.synchronousMode}. Bring one back first, or remove it`,
      );
    }
    await askPostgres(ha, current, next);
    if (cluster.synchronousMode !== "off") refuseSyncRaces(state);
  }
  return { request, current, next, changes };
}

/**
 * Changes the cluster settings and the PostgreSQL parameters of all members. Returns the version in force afterwards,
 * which is the old one if nothing differs.
 *
 * @throws {Problem} As {@linkcode checkConfigChange} does.
 */
export async function changeConfig(ha: Ha, request: ConfigChange): Promise<ConfigVersion> {
  return await commitConfigChange(ha, await checkConfigChange(ha, request));
}

/** The second half of {@linkcode changeConfig}. It fails if another change has come first. */
export async function commitConfigChange(
  ha: Ha,
  { request, current, next, changes }: CheckedConfigChange,
): Promise<ConfigVersion> {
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
    await changeConfig(ha, { ...NO_CHANGE, cluster: { synchronous_mode: mode }, ...by });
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
    const isAsBefore = Object.hasOwn(current.parameters, name) &&
      (value === null || value === current.parameters[name]);
    const meant = value === null && !isAsBefore ? findNearestWord(name, Object.keys(current.parameters)) : null;
    const fault = isAsBefore ? null : faultOf(name, value) ?? (meant && `${name} is not set${didYouMean(meant)}`);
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
  if (isClusterSetting(name)) return `${name} is a setting of pgraft: send it in "cluster", not in "parameters"`;
  const why = whyRemoved(name) ?? whyNoParameter(name);
  if (why !== null) return why;
  if (value === null) return null;
  if (name.startsWith(HBA_PREFIX)) return `${name} is a pg_hba rule: send it in "hba", not in "parameters"`;
  if (value.length > MAX_VALUE_CHARS) return `${name}: a value has at most ${MAX_VALUE_CHARS} characters`;
  // deno-lint-ignore no-control-regex
  return /[\x00-\x1f]/.test(value) ? `${name}: a value has no line breaks or control characters` : null;
}

/** A witness does not know whether PostgreSQL has certificates, but has its own if the others have. */
function hasCertificates({ kind, config }: LocalNode): boolean {
  return (kind === "data" ? config.postgresql : config.raft).tlsCert !== null;
}

async function checkRules({ node, settings }: Ha, current: ConfigValues, next: ConfigValues): Promise<string | null> {
  if (next.hba === current.hba) return null;
  const { fault, catalog } = await settings.checkRules(next.hba);
  if (fault !== null) return withNearestMethod(fault);
  const trap = findRulesTrap(current.hba, next.hba, {
    catalog,
    hasTls: hasCertificates(node),
    routers: node.members().flatMap(({ id }) => node.state(MEMBER_TABLE).get(id)?.router?.host ?? []),
  });
  if (trap !== null) throw new Problem("bad_request", trap);
  return null;
}

function refuseTraps(changes: readonly ParameterDifference[]): void {
  const faults = changes.flatMap(({ name, to }) => (to === null ? null : findValueTrap(name, to)) ?? []);
  if (faults.length > 0) throw new Problem("bad_request", faults.join("; "));
}

function refuseZoneSettings(ha: Ha, current: ConfigVersion, { cluster }: ConfigValues): void {
  refuseUnfitLayout(ha, addConfig(ha.state(), { ...current, cluster }));
  const zone = cluster.preferredZone;
  const zones = zonesOf([...ha.state().members.values()]);
  if (!zone || zone === current.cluster.preferredZone || zones.includes(zone)) return;
  throw new Problem("bad_request", `No data member is in zone ${zone}${didYouMean(findNearestWord(zone, zones))}`);
}

/** Every member that is up tries the parameters. A new library needs all of them, since one that lacks it would fail. */
async function askPostgres(ha: Ha, current: ConfigVersion, next: ConfigValues): Promise<void> {
  const { parameters } = next;
  const [{ answers = [], missing = [] } = {}, rulesFault] = await Promise.all([
    diffParameters(current.parameters, parameters).length > 0 ? ha.settings.checkParameters(parameters) : undefined,
    checkRules(ha, current, next),
  ]);
  const refusals = [...Map.groupBy(answers.filter(({ answer }) => answer !== null), ({ answer }) => answer)];
  const faults = [
    ...refusals.map(([why, some]) =>
      some.length === answers.length ? why : `on ${some.map(({ member }) => member).join(" and ")}, ${why}`
    ),
    ...rulesFault === null ? [] : [rulesFault],
  ];
  if (faults.length > 0) throw new Problem("bad_request", `PostgreSQL refuses this: ${faults.join("; ")}`);
  const namesIn = (some: ConfigValues["parameters"]): Set<string> => new Set(Object.values(librariesOf(some)).flat());
  const [library] = namesIn(parameters).difference(namesIn(current.parameters));
  const [absent] = missing;
  if (!absent || library === undefined && answers.length > 0) return;
  const subject = library ?? "The change";
  throw new Problem(
    "conflict",
    `${subject} can't be checked on ${absent.member}. ${absent.why}. Start it, or remove it from the cluster`,
  );
}

function parseSetting(name: string, type: SettingType<unknown>, text: string | null): unknown {
  if (text === null) throw new Problem("bad_request", `${name} always has a value: give it another one`);
  const parsed = type.parse(text);
  if (parsed.ok) return parsed.value;
  // A URL may hold a password.
  const shown = leadsToArchive(name) ? "wrong" : JSON.stringify(text);
  throw new Problem("bad_request", `${name} is ${shown}; allowed: ${type.allowed}`);
}

function clusterSettingsOf(node: LocalNode, current: ClusterSettings, changes: ParameterChanges): ClusterSettings {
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

/** Formats cluster-wide settings in the syntax of `[cluster]`. */
export function formatClusterSettings(settings: ClusterSettings): Record<string, string> {
  const fixed = Object.fromEntries(
    CLUSTER_PROPERTIES.filter((property) => (settings[property] ?? null) !== null).map((property) => {
      const { key, type }: { key: string; type: SettingType<unknown> } = CLUSTER_SETTINGS[property];
      return [key, type.format(settings[property])];
    }),
  );
  return { ...fixed, ...settings.shared };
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
    throw refusal(
      name,
      `does not exist${didYouMean(findNearestWord(name, rules.keys()))}: pgraft ctl config show lists the rules`,
    );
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
