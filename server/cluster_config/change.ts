/**
 * Validates and commits a change of the cluster configuration.
 *
 * A bad value would reach every node at once, so a change is checked first, by pgraft and then by PostgreSQL on each
 * node. The commit names the version on which the checks were based, and fails if another change came first.
 *
 * @module
 */
import { didYouMean, findNearestWord } from "../../base/mod.ts";
import { addConfig, type ConfigVersion, newestConfig, type SyncMode, zonesOf } from "../../pg/cluster/mod.ts";
import { librariesOf } from "../../pg/instance/mod.ts";
import { type Ha, proposeRequest } from "../ha/ha.ts";
import { Problem } from "../platform/http/problem.ts";
import { certificationPath } from "../platform/tls/chain.ts";
import { checkNameConstraints } from "../platform/tls/name_constraints.ts";
import type { LocalNode } from "../platform/local_node.ts";
import type { MemberResponses } from "../platform/member_call.ts";
import { MEMBER_TABLE } from "../platform/state/member_table.ts";
import { refuseSyncRaces } from "../postgres/binaries.ts";
import { whyUnsafeHbaChange, withNearestMethod } from "../postgres/unsafe_hba.ts";
import { refuseUnfitLayout } from "../status/failure_domains.ts";
import { wouldModeStopWrites } from "../status/preflight.ts";
import { changeHbaRules, type HbaChange } from "./hba.ts";
import { changeParameters, type ParameterChanges, whyUnsafeValue } from "./parameters.ts";
import { changeClusterSettings } from "./settings.ts";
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
  /** The parameters whose values tuning has proposed. */
  readonly tuned?: readonly string[];
  /** The version that the change is based on; null for any. */
  readonly expectedVersion: number | null;
}

/** An empty change, to spread into one that sets only some fields. */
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
 * @throws {Problem} If the expected version is outdated, a value is invalid or unsafe, or the change would stop writes.
 */
export async function checkConfigChange(ha: Ha, request: ConfigChange): Promise<CheckedConfigChange> {
  await ha.confirm();
  const state = ha.state();
  const current = currentClusterConfig(state);
  const { expectedVersion } = request;
  if (expectedVersion !== null && expectedVersion !== current.version) {
    throw new Problem(
      "precondition_failed",
      `The configuration is now at version ${current.version}, expected ${expectedVersion}; ` +
        "review the changes and try again",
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
    // The cheap local checks run before the round trip to every node.
    refuseUnsafeValues(changes);
    refuseZoneSettings(ha, current, next);
    refusePublicHost(ha, changes);
    if (wouldModeStopWrites(state, ha.reports.observations(), cluster.synchronousMode)) {
      throw new Problem(
        "conflict",
        `Writes would stop: too few standbys are streaming for synchronous mode ${cluster.synchronousMode}. ` +
          "Fix or remove the unavailable standbys first",
      );
    }
    await validateOnNodes(ha, current, next);
    // Some PostgreSQL releases can acknowledge a commit without waiting for a standby just after they start.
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

  const { author, comment, tuned = [] } = request;
  await proposeRequest(ha, {
    type: "configure",
    after: current.version,
    ...next,
    author,
    comment,
    tuned,
    atMs: Date.now(),
  });
  // The command succeeds only directly after `current`, so the next version is this change.
  return getConfigVersion(ha.state(), current.version + 1);
}

/** Sets the synchronous mode. The leader then adjusts `synchronous_standby_names` in the background. */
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

  // There is no configuration to change yet. Set the mode directly; the first version will record it.
  if (mode !== "off") refuseSyncRaces(ha.state());
  await proposeRequest(ha, { type: "mode", mode });
}

function refuseUnsafeValues(changes: readonly ParameterDifference[]): void {
  const reasons: string[] = [];
  for (const { name, to: value } of changes) {
    if (value === null) continue;
    const reason = whyUnsafeValue(name, value);
    if (reason !== null) reasons.push(reason);
  }
  if (reasons.length > 0) throw new Problem("bad_request", reasons.join("; "));
}

/** Throws if the nodes could not add a new `router.public_host` to their certificates. */
function refusePublicHost({ node }: Ha, changes: readonly ParameterDifference[]): void {
  const host = changes.find(({ name }) => name === "router.public_host")?.to;
  const { postgresql, raft } = node.config;
  const hasOperatorsCertificate = postgresql.managed && postgresql.tlsCert !== raft.tlsCert;
  const material = node.credentials.certificates.peers?.current();
  if (!host || !material || hasOperatorsCertificate) return;

  const [, issuer] = certificationPath(material);
  const why = issuer && checkNameConstraints(issuer, [host]);
  if (why) throw new Problem("bad_request", why);
}

/** Throws if the nodes' zones cannot satisfy `survive`, or no database node is in a new `preferred_zone`. */
function refuseZoneSettings(ha: Ha, current: ConfigVersion, { cluster }: ConfigValues): void {
  refuseUnfitLayout(ha, addConfig(ha.state(), { ...current, cluster }));
  const zone = cluster.preferredZone;
  const zones = zonesOf([...ha.state().members.values()]);
  // An unchanged preference is accepted even if its zone is empty by now, so that it blocks no unrelated change.
  if (!zone || zone === current.cluster.preferredZone) return;
  if (zones.includes(zone)) return;
  throw new Problem("bad_request", `Zone ${zone} has no database node${didYouMean(findNearestWord(zone, zones))}`);
}

/**
 * Validates changed parameters on every reachable database node, and changed pg_hba rules on one. To leave the rules
 * unchecked, `next.hba` must be the same array as `current.hba`.
 *
 * @throws {Problem} If a node rejects the change, or too few nodes respond.
 */
async function validateOnNodes(ha: Ha, current: ConfigVersion, next: ConfigValues): Promise<void> {
  const hasNewParameters = diffParameters(current.parameters, next.parameters).length > 0;
  const [responses, rulesError] = await Promise.all([
    hasNewParameters ? ha.settings.checkParameters(next.parameters) : { answers: [], missing: [] },
    checkRules(ha, current, next),
  ]);

  // Report each distinct error once, and name the nodes only if they disagree.
  const { answers } = responses;
  const errors: string[] = [];
  for (const [error, nodes] of Map.groupBy(answers, ({ answer }) => answer)) {
    if (error === null) continue;

    const names = nodes.map(({ node }) => node).join(" and ");
    errors.push(nodes.length === answers.length ? error : `on ${names}, ${error}`);
  }
  if (rulesError !== null) errors.push(rulesError);
  if (errors.length > 0) {
    throw new Problem("bad_request", `PostgreSQL rejected the configuration: ${errors.join("; ")}`);
  }

  requireEnoughResponses(responses, current, next);
}

/** Throws if too few nodes have checked a change. One is enough, except for a new library, which any node may lack. */
function requireEnoughResponses(
  { answers, missing }: MemberResponses<unknown>,
  current: ConfigValues,
  next: ConfigValues,
): void {
  const [unreachable] = missing;
  if (!unreachable) return;
  const [newLibrary] = libraryNames(next).difference(libraryNames(current));
  if (newLibrary === undefined && answers.length > 0) return;

  const subject = newLibrary ?? "The change";
  throw new Problem(
    "conflict",
    `${subject} could not be validated on ${unreachable.node}. ${unreachable.reason}. ` +
      "Start the node or remove it from the cluster",
  );
}

/** Returns PostgreSQL's error for changed pg_hba rules, or null. Throws for rules that are valid but unsafe. */
async function checkRules({ node, settings }: Ha, current: ConfigValues, next: ConfigValues): Promise<string | null> {
  if (next.hba === current.hba) return null;

  const { fault, catalog } = await settings.checkRules(next.hba);
  if (fault !== null) return withNearestMethod(fault);

  const routerHosts = node.members().map(({ id }) => node.state(MEMBER_TABLE).get(id)?.router?.host);
  const mistake = whyUnsafeHbaChange(current.hba, next.hba, {
    catalog,
    hasTls: hasCertificates(node),
    routers: routerHosts.filter((host) => typeof host === "string"),
  });
  if (mistake !== null) throw new Problem("bad_request", mistake);
  return null;
}

/** Whether PostgreSQL uses TLS. A witness has no PostgreSQL, and infers it from its own Raft certificate. */
function hasCertificates({ kind, config }: LocalNode): boolean {
  return (kind === "database" ? config.postgresql : config.raft).tlsCert !== null;
}

function libraryNames({ parameters }: ConfigValues): Set<string> {
  return new Set(Object.values(librariesOf(parameters)).flat());
}
