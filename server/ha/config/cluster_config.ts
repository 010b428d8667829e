/**
 * Validates and commits a change of the cluster configuration.
 *
 * A bad value would reach every node at once, so a change is checked first, by pgraft and then by PostgreSQL on each
 * node. The commit names the version on which the checks were based, and fails if another change came first.
 *
 * @module
 */
import { didYouMean, findNearestWord } from "../../../base/mod.ts";
import { addConfig, type ConfigVersion, newestConfig, type SyncMode, zonesOf } from "../../../pg/cluster/mod.ts";
import { librariesOf } from "../../../pg/instance/mod.ts";
import { Problem } from "../../platform/http/problem.ts";
import type { LocalNode } from "../../platform/local_node.ts";
import { MEMBER_TABLE } from "../../platform/state/member_table.ts";
import { refuseUnfitLayout } from "../availability/layout.ts";
import { wouldModeStopWrites } from "../checks/write_availability.ts";
import type { Ha } from "../ha.ts";
import { refuseSyncRaces } from "../postgres/sync_race.ts";
import { whyUnsafeHbaChange, withNearestMethod } from "../postgres/unsafe_hba.ts";
import { whyUnsafeValue } from "../postgres/unsafe_parameters.ts";
import { proposeRequest } from "../requests/propose.ts";
import { changeHbaRules, type HbaChange } from "./hba_changes.ts";
import { changeParameters, type ParameterChanges } from "./parameter_changes.ts";
import { changeClusterSettings } from "./setting_changes.ts";
import {
  type ConfigValues,
  currentClusterConfig,
  diffParameters,
  flattenConfigVersion,
  getConfigVersion,
  type ParameterDifference,
} from "./versions.ts";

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

  const cluster = changeClusterSettings(ha.node, current.cluster, request.cluster);
  const next = {
    parameters: changeParameters(current.parameters, request),
    cluster,
    hba: request.hba ? changeHbaRules(current.hba, request.hba) : current.hba,
  };
  const changes = diffParameters(flattenConfigVersion(current), flattenConfigVersion(next));
  if (changes.length > 0) {
    refuseUnsafeValues(changes);
    refuseZoneSettings(ha, current, next);
    if (wouldModeStopWrites(state, ha.reports.observations(), cluster.synchronousMode)) {
      throw new Problem(
        "conflict",
        `Writes would stop: too few standbys stream for mode ${cluster.synchronousMode}. Bring one back first, or remove it`,
      );
    }
    await validateOnNodes(ha, current, next);
    if (cluster.synchronousMode !== "off") refuseSyncRaces(state);
  }
  return { request, current, next, changes };
}

/**
 * Changes the cluster settings and the PostgreSQL parameters of all members. Returns the resulting version,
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

/** Whether PostgreSQL uses TLS. A witness has no PostgreSQL, and infers it from its own Raft certificate. */
function hasCertificates({ kind, config }: LocalNode): boolean {
  return (kind === "data" ? config.postgresql : config.raft).tlsCert !== null;
}

/** Returns PostgreSQL's error for changed pg_hba rules, or null. Throws for rules that are valid but unsafe. */
async function checkRules({ node, settings }: Ha, current: ConfigValues, next: ConfigValues): Promise<string | null> {
  if (next.hba === current.hba) return null;

  const { fault, catalog } = await settings.checkRules(next.hba);
  if (fault !== null) return withNearestMethod(fault);

  const mistake = whyUnsafeHbaChange(current.hba, next.hba, {
    catalog,
    hasTls: hasCertificates(node),
    routers: node.members().flatMap(({ id }) => node.state(MEMBER_TABLE).get(id)?.router?.host ?? []),
  });
  if (mistake !== null) throw new Problem("bad_request", mistake);
  return null;
}

function refuseUnsafeValues(changes: readonly ParameterDifference[]): void {
  const faults = changes.flatMap(({ name, to }) => (to === null ? null : whyUnsafeValue(name, to)) ?? []);
  if (faults.length > 0) throw new Problem("bad_request", faults.join("; "));
}

function refuseZoneSettings(ha: Ha, current: ConfigVersion, { cluster }: ConfigValues): void {
  refuseUnfitLayout(ha, addConfig(ha.state(), { ...current, cluster }));
  const zone = cluster.preferredZone;
  const zones = zonesOf([...ha.state().members.values()]);
  if (!zone || zone === current.cluster.preferredZone || zones.includes(zone)) return;
  throw new Problem("bad_request", `No data member is in zone ${zone}${didYouMean(findNearestWord(zone, zones))}`);
}

/** Has every reachable database node validate the change with its PostgreSQL. */
async function validateOnNodes(ha: Ha, current: ConfigVersion, next: ConfigValues): Promise<void> {
  const hasNewParameters = diffParameters(current.parameters, next.parameters).length > 0;
  const [{ answers, missing }, rulesError] = await Promise.all([
    hasNewParameters ? ha.settings.checkParameters(next.parameters) : { answers: [], missing: [] },
    checkRules(ha, current, next),
  ]);

  const errors: string[] = [];
  for (const [error, nodes] of Map.groupBy(answers, ({ answer }) => answer)) {
    if (error === null) continue;

    const names = nodes.map(({ member }) => member).join(" and ");
    errors.push(nodes.length === answers.length ? error : `on ${names}, ${error}`);
  }
  if (rulesError !== null) errors.push(rulesError);
  if (errors.length > 0) throw new Problem("bad_request", `PostgreSQL refuses this: ${errors.join("; ")}`);

  // One node's approval is enough, except for a new library: a node that lacks it would fail.
  const [unreachable] = missing;
  if (!unreachable) return;
  const [newLibrary] = libraryNames(next).difference(libraryNames(current));
  if (newLibrary === undefined && answers.length > 0) return;

  const subject = newLibrary ?? "The change";
  throw new Problem(
    "conflict",
    `${subject} can't be checked on ${unreachable.member}. ${unreachable.why}. Start it, or remove it from the cluster`,
  );
}

function libraryNames({ parameters }: ConfigValues): Set<string> {
  return new Set(Object.values(librariesOf(parameters)).flat());
}
