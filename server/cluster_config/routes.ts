/**
 * The routes that show and change the cluster configuration. An edit, a rollback and the adoption of `ALTER SYSTEM`
 * values all become a `ConfigChange`, and go through `applyChange`.
 *
 * A value may contain a password or a key, so callers who are not administrators get a response through one of the
 * `hide` functions.
 *
 * @module
 */
import type * as v from "valibot";
import type { NameOf } from "../../base/mod.ts";
import { type ConfigVersion, primaryId } from "../../pg/cluster/mod.ts";
import { ownedReason } from "../../pg/instance/mod.ts";
import { memberConfigToJson, type ParameterValues } from "../ha/config_calls.ts";
import type { Ha } from "../ha/ha.ts";
import { OPTIONAL_REPLICATED_NAMES } from "../platform/config/sections/replicated.ts";
import { protectsBackups, SHARED_SETTINGS } from "../platform/config/shared_settings.ts";
import type { JsonOf } from "../platform/http/contract.ts";
import { type CallerIdentity, hasPermission } from "../platform/http/permissions.ts";
import { Problem } from "../platform/http/problem.ts";
import { bindRoutes, type Route, type RouteCall } from "../platform/http/route.ts";
import type { MemberResponses } from "../platform/member_call.ts";
import { logAtDebug } from "../platform/observe/logger.ts";
import {
  checkConfigChange,
  type CheckedConfigChange,
  type ConfigChange,
  NO_CHANGE,
  setSynchronousMode,
} from "./change.ts";
import type { HbaChange } from "./hba.ts";
import type { ParameterChanges } from "./parameters.ts";
import {
  CLUSTER_CONFIG_API,
  type CONFIG_CHANGED_RESPONSE,
  type CONFIG_VERSIONS_RESPONSE,
  type ConfigChangeJson,
  type ConfigHeadJson,
  type ConfigJson,
  type PARAMETER_VALUES,
  type ROLLBACK_BODY,
} from "./schemas.ts";
import {
  currentClusterConfig,
  diffParameters,
  flattenConfigVersion,
  formatClusterSettings,
  getConfigVersion,
} from "./versions.ts";

/** Selects the parameters that take effect only at a restart. $1 has lowercase names, separated by spaces. */
const NEEDS_RESTART = `
select name
from pg_catalog.pg_settings
where context = 'postmaster'
  and pg_catalog.lower(name) = any (pg_catalog.string_to_array($1, ' '))`;

/** The author for the history. The claimed name is unverified, so the authenticated caller is always included. */
export function formatConfigAuthor({ caller }: CallerIdentity, claimedName: string): string {
  return claimedName === "" ? caller : `${claimedName} (${caller})`;
}

/** Converts JSON values to PostgreSQL's syntax. */
function parameterChangesOf(values: v.InferOutput<typeof PARAMETER_VALUES>): ParameterChanges {
  return Object.fromEntries(
    Object.entries(values).map(([name, value]) => {
      if (typeof value === "boolean") return [name, value ? "on" : "off"];
      return [name, value === null ? null : String(value)];
    }),
  );
}

/**
 * Commits a checked change, after further checks by other features such as backups. A dry run returns the current
 * version.
 */
type CommitConfig = (call: RouteCall, change: CheckedConfigChange, isDryRun: boolean) => Promise<ConfigVersion>;

/** Returns the configuration routes. Values may contain secrets, so only administrators see all of them. */
export function configRoutes(ha: Ha, commit: CommitConfig): Route[] {
  return bindRoutes(CLUSTER_CONFIG_API, {
    "GET /v1/config": ({ version }, { identity }) => {
      const state = ha.joined().state();
      const config = version === null ? currentClusterConfig(state) : getConfigVersion(state, version);
      const json = configToJson(ha, config);
      return hasPermission(identity, "administer") ? json : hideConfigValues(json);
    },
    "GET /v1/config/history": (_input, { identity }) => {
      const json = configVersionsToJson(ha.joined());
      return hasPermission(identity, "administer") ? json : hideChangedValues(json);
    },
    "POST /v1/config": ({ body }, call) => {
      const parameters = parameterChangesOf(body.parameters);
      const cluster = parameterChangesOf(body.cluster);
      const hba: HbaChange | null = body.hba || body.hba_order
        ? { kind: "edit", rules: body.hba ?? {}, order: body.hba_order ?? [] }
        : null;
      const tuned = body.tuned ? Object.keys(parameters) : [];
      return applyChange(ha.forCall(call), commit, call, { parameters, replaces: false, cluster, hba, tuned }, body);
    },
    "PUT /v1/synchronous-mode": async ({ body }, call) => {
      const { mode, author, comment } = body;
      await setSynchronousMode(ha.forCall(call), mode, {
        author: formatConfigAuthor(call.identity, author),
        comment,
      });
      return { mode };
    },
    "POST /v1/config/rollback": async ({ body }, call) => {
      const confirmed = await ha.confirmedFor(call);
      const edit = rollbackTo(getConfigVersion(confirmed.state(), body.version));
      const comment = body.comment || `Rollback to version ${body.version}`;
      return await applyChange(confirmed, commit, call, edit, { ...body, comment });
    },
    "POST /v1/config/adopt": async ({ body }, call) => {
      const confirmed = await ha.confirmedFor(call);
      const primary = primaryId(confirmed.state());
      const responses = await ha.settings.altered();
      const altered = mergeAltered(responses, primary);
      // Parameters that pgraft manages are never adopted. All altered values are reset on the nodes, adopted or not.
      const adopted = body.discard ? [] : Object.entries(altered).filter(([name]) => ownedReason(name) === null);

      const edit = { ...NO_CHANGE, parameters: Object.fromEntries(adopted) };
      const options = { ...body, comment: body.comment || "Adopted from ALTER SYSTEM" };
      try {
        const response = await applyChange(confirmed, commit, call, edit, options, Object.keys(altered));
        return { ...response, altered };
      } catch (error) {
        const isInvalidValue = error instanceof Problem && error.code === "bad_request" && adopted.length > 0;
        throw isInvalidValue ? withAlteredOrigins(error, responses, ha.node.nameOf) : error;
      }
    },
  });
}

/** The content of a change, without its author and its precondition. */
type ConfigEdit = Pick<ConfigChange, "parameters" | "replaces" | "cluster" | "hba" | "tuned">;

/** The request fields that every change has: author, comment, expected version and dry run. */
type ChangeOptions = Omit<v.InferOutput<typeof ROLLBACK_BODY>, "version">;

/** Returns the edit that restores a version. The settings that protect the backups are never rolled back. */
function rollbackTo({ parameters, cluster, hba }: ConfigVersion): ConfigEdit {
  // Start with every optional setting unset, which removes those that were added since.
  const unset = Object.fromEntries(
    [...SHARED_SETTINGS.keys(), ...OPTIONAL_REPLICATED_NAMES].map((name) => [name, null]),
  );
  const settings = Object.entries({ ...unset, ...formatClusterSettings(cluster) });
  return {
    parameters,
    replaces: true,
    cluster: Object.fromEntries(settings.filter(([name]) => !protectsBackups(name))),
    hba: { kind: "replace", rules: hba },
  };
}

/** Merges the nodes' `ALTER SYSTEM` values. The primary's take precedence, since clients have been using those. */
function mergeAltered({ answers }: MemberResponses<ParameterValues>, primary: number): ParameterValues {
  const fromStandbys = answers.filter((response) => response.node_id !== primary);
  const fromPrimary = answers.filter((response) => response.node_id === primary);
  return Object.fromEntries([...fromStandbys, ...fromPrimary].flatMap(({ answer }) => Object.entries(answer)));
}

/** Adds to an error where the values come from, since the operator did not type them in this request. */
function withAlteredOrigins(error: Problem, { answers }: MemberResponses<ParameterValues>, nameOf: NameOf): Problem {
  const origins: string[] = [];
  for (const { node_id: id, answer } of answers) {
    const names = Object.keys(answer);
    if (names.length > 0) origins.push(`${names.join(", ")} on ${nameOf(id)}`);
  }
  return new Problem(
    error.code,
    `ALTER SYSTEM has set ${origins.join("; ")}. Reset the invalid value on that node with ALTER SYSTEM RESET, ` +
      `or reset all values with pgraft ctl config adopt --discard. ${error.message}`,
  );
}

/**
 * Checks and commits a change, and waits until the nodes have applied it. For `resetNames`, the nodes also remove any
 * value from `ALTER SYSTEM`, which would override the cluster's. A node that does not respond is listed in `missing`;
 * that is not an error, because the change is committed by then.
 */
async function applyChange(
  ha: Ha,
  commit: CommitConfig,
  call: RouteCall,
  edit: ConfigEdit,
  body: ChangeOptions,
  resetNames = Object.keys(edit.parameters).map((name) => name.toLowerCase()),
): Promise<JsonOf<typeof CONFIG_CHANGED_RESPONSE>> {
  const change = await checkConfigChange(ha, {
    ...edit,
    author: formatConfigAuthor(call.identity, body.author),
    comment: body.comment,
    expectedVersion: body.expected_version ?? null,
  });
  const after = await commit(call, change, body.dry_run);
  if (body.dry_run) return await preview(ha, change);

  const { answers, missing } = await ha.settings.awaitVersion(after.version, resetNames);
  // The nodes' responses are more recent than their last reports.
  const applied = new Map(answers.map(({ node_id, answer }) => [node_id, answer]));
  const json = configToJson(ha, after);
  return {
    ...json,
    members: json.members.map((member) => ({ ...member, ...applied.get(member.id) })),
    missing,
    changes: [...change.changes],
  };
}

/** The response to a dry run: the current version, and what would change. */
async function preview(
  ha: Ha,
  { current, changes }: CheckedConfigChange,
): Promise<JsonOf<typeof CONFIG_CHANGED_RESPONSE>> {
  const names = changes.map(({ name }) => name).join(" ");
  // A preview is useful without this list, so any failure only makes it unknown.
  const rows = await ha.local?.instance.query<{ name: string }>(NEEDS_RESTART, [names], { connection: "auxiliary" })
    .catch(logAtDebug("Could not check which parameters need a restart"));
  return {
    ...configToJson(ha, current),
    changes: [...changes],
    needs_restart: rows?.map(({ name }) => name) ?? null,
  };
}

/** A configuration version, and each member's progress in applying the current one (`/v1/config`). */
function configToJson(ha: Ha, config: ConfigVersion): Required<ConfigJson> {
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
function configVersionsToJson(ha: Ha): JsonOf<typeof CONFIG_VERSIONS_RESPONSE> {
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
function hideConfigValues(config: ConfigJson): ConfigJson {
  const parameters = Object.fromEntries(Object.keys(config.parameters).map((name) => [name, null]));
  const hba = config.hba.map(({ name }) => ({ name, rule: null }));
  return { ...config, parameters, hba };
}

/** Keeps only the names of what each version has changed. */
function hideChangedValues(
  history: JsonOf<typeof CONFIG_VERSIONS_RESPONSE>,
): JsonOf<typeof CONFIG_VERSIONS_RESPONSE> {
  const versions = history.versions.map(({ changes, ...head }) => ({
    ...head,
    changes: changes && changes.map(({ name }) => ({ name })),
  }));
  return { versions };
}
