import * as v from "valibot";
import type { Instance } from "../../pg/instance/mod.ts";
import {
  defineRoute,
  jsonAnswers,
  jsonBody,
  optionalIntegerParameter,
  respondWith,
  type RouteBody,
} from "../platform/http/define_route.ts";
import { type CallerIdentity, hasRight } from "../platform/http/problem.ts";
import type { Route, RouteResponse } from "../platform/http/route.ts";
import {
  changeConfig,
  checkConfigChange,
  type ConfigChange,
  currentClusterConfig,
  diffParameters,
  flattenConfigVersion,
  getConfigVersion,
  type HbaChange,
  type ParameterChanges,
  parseClusterChanges,
} from "./cluster_config.ts";
import type { Ha } from "./ha.ts";
import { configToJson, configVersionsToJson } from "./responses.ts";
import { CONFIG_CHANGED_RESPONSE, CONFIG_RESPONSE, CONFIG_VERSIONS_RESPONSE } from "./schemas.ts";

const MAX_AUTHOR_CHARS = 100;
const MAX_COMMENT_CHARS = 500;

/** The author and the comment of a configuration change. */
export const AUTHOR_FIELDS = {
  author: v.optional(v.pipe(v.string(), v.maxLength(MAX_AUTHOR_CHARS)), ""),
  comment: v.optional(v.pipe(v.string(), v.maxLength(MAX_COMMENT_CHARS)), ""),
};

const NEEDS_RESTART = `
select name from pg_catalog.pg_settings
where ha = 'postmaster' and pg_catalog.lower(name) = any (pg_catalog.string_to_array($1, ' '))`;

/** The authenticated caller of a change, and the PostgreSQL that a dry run asks. */
interface ChangeContext {
  readonly by: CallerIdentity;
  readonly instance: Instance | null;
}

/** The author for the history. The claimed name is unverified, so the authenticated caller is always included. */
export function formatConfigAuthor({ caller }: CallerIdentity, said: string): string {
  return said === "" ? caller : `${said} (${caller})`;
}

/** PostgreSQL's parameters in a body. Null resets one. */
export const PARAMETER_VALUES = v.record(v.string(), v.nullable(v.union([v.string(), v.number(), v.boolean()])));

/** Writes the values of a body as PostgreSQL reads them. */
export function parameterChangesOf(values: v.InferOutput<typeof PARAMETER_VALUES>): ParameterChanges {
  return Object.fromEntries(
    Object.entries(values).map(([name, value]) => {
      if (typeof value === "boolean") return [name, value ? "on" : "off"];
      return [name, value === null ? null : String(value)];
    }),
  );
}

const CHANGE_FIELDS = {
  ...AUTHOR_FIELDS,
  expected_version: v.optional(v.pipe(v.number(), v.integer(), v.minValue(1))),
  dry_run: v.optional(v.boolean(), false),
};
const CHANGE_BODY = v.strictObject({
  parameters: v.optional(PARAMETER_VALUES, {}),
  cluster: v.optional(v.record(v.string(), v.union([v.string(), v.number()])), {}),
  hba: v.optional(v.record(v.string(), v.nullable(v.string()))),
  hba_order: v.optional(v.array(v.string())),
  ...CHANGE_FIELDS,
});
const ROLLBACK_BODY = v.strictObject({ version: v.pipe(v.number(), v.integer(), v.minValue(1)), ...CHANGE_FIELDS });

const DRY_RUN_TEXT = v.pipe(v.string(), v.parseJson(), v.object({ dry_run: v.literal(true) }));

export function configRoutes(ha: Ha): Route[] {
  const change = <B extends object>(
    path: string,
    summary: string,
    body: RouteBody<B>,
    handle: (ha: Ha, body: B & ChangeContext) => Promise<RouteResponse>,
  ): Route =>
    defineRoute({
      method: "POST",
      path,
      access: "administer",
      isDryRun: (text) => v.safeParse(DRY_RUN_TEXT, text).success,
      summary,
      body,
      answers: jsonAnswers(CONFIG_CHANGED_RESPONSE),
      handle: ({ body }, call) =>
        handle(ha.forCall(call), { ...body, by: call.identity, instance: ha.local?.instance ?? null }),
    });
  return [
    defineRoute({
      method: "GET",
      path: "/v1/config",
      access: "read",
      summary: "PostgreSQL's parameters and the cluster's settings, for all members",
      query: { version: optionalIntegerParameter(null, "An earlier version of them", { min: 1 }) },
      answers: jsonAnswers(CONFIG_RESPONSE),
      handle: ({ query }, { identity }) => show(ha.joined(), query.version, identity),
    }),
    defineRoute({
      method: "GET",
      path: "/v1/config/history",
      access: "read",
      summary: "Their versions, newest first",
      answers: jsonAnswers(CONFIG_VERSIONS_RESPONSE),
      handle: (_input, { identity }) => showHistory(ha.joined(), identity),
    }),
    change("/v1/config", "Change PostgreSQL's parameters and the cluster's settings", jsonBody(CHANGE_BODY), set),
    change("/v1/config/rollback", "Go back to a version of them", jsonBody(ROLLBACK_BODY), rollback),
  ];
}

/** A value may hold a password or a key, which only administrators see; others see the names. */
function show(ha: Ha, version: number | null, identity: CallerIdentity): RouteResponse {
  const config = version === null ? currentClusterConfig(ha.state()) : getConfigVersion(ha.state(), version);
  const json = configToJson(ha, config);
  if (hasRight(identity, "administer")) return respondWith(CONFIG_RESPONSE, json);
  const names = Object.keys(config.parameters);
  const parameters = Object.fromEntries(names.map((name) => [name, null]));
  const hba = config.hba.map(({ name }) => ({ name, rule: null }));
  return respondWith(CONFIG_RESPONSE, { ...json, parameters, hba });
}

function showHistory(ha: Ha, identity: CallerIdentity): RouteResponse {
  const json = configVersionsToJson(ha);
  if (hasRight(identity, "administer")) return respondWith(CONFIG_VERSIONS_RESPONSE, json);
  const versions = json.versions.map(({ changes, ...head }) => ({
    ...head,
    changes: changes && changes.map(({ name }) => ({ name })),
  }));
  return respondWith(CONFIG_VERSIONS_RESPONSE, { versions });
}

async function set(ha: Ha, body: v.InferOutput<typeof CHANGE_BODY> & ChangeContext): Promise<RouteResponse> {
  const parameters = parameterChangesOf(body.parameters);
  const cluster = parseClusterChanges(
    Object.fromEntries(Object.entries(body.cluster).map(([name, value]) => [name, String(value)])),
  );
  const hba: HbaChange | null = body.hba || body.hba_order
    ? { kind: "edit", rules: body.hba ?? {}, order: body.hba_order ?? [] }
    : null;
  return await put(ha, { parameters, replaces: false, cluster, hba }, body);
}

async function rollback(ha: Ha, body: v.InferOutput<typeof ROLLBACK_BODY> & ChangeContext): Promise<RouteResponse> {
  await ha.confirm();
  const { parameters, cluster, hba: rules } = getConfigVersion(ha.state(), body.version);
  const hba: HbaChange = { kind: "replace", rules };
  const comment = body.comment || `Back to version ${body.version}`;
  return await put(ha, { parameters, replaces: true, cluster, hba }, { ...body, comment });
}

async function put(
  ha: Ha,
  request: Pick<ConfigChange, "parameters" | "replaces" | "cluster" | "hba">,
  body: ChangeContext & Omit<v.InferOutput<typeof ROLLBACK_BODY>, "version">,
): Promise<RouteResponse> {
  const change = {
    ...request,
    author: formatConfigAuthor(body.by, body.author),
    comment: body.comment,
    expectedVersion: body.expected_version ?? null,
  };
  if (body.dry_run) return await preview(ha, change, body.instance);
  const before = currentClusterConfig(ha.state());
  const after = await changeConfig(ha, change);
  return respondWith(CONFIG_CHANGED_RESPONSE, {
    ...configToJson(ha, after),
    changes: diffParameters(flattenConfigVersion(before), flattenConfigVersion(after)),
  });
}

/** Answers with the version in force, and with what would change. */
async function preview(ha: Ha, change: ConfigChange, instance: Instance | null): Promise<RouteResponse> {
  const { current, changes } = await checkConfigChange(ha, change);
  const rows = await instance?.query<{ name: string }>(NEEDS_RESTART, [changes.map(({ name }) => name).join(" ")], {
    connection: "waits",
  }).catch(() => null);
  return respondWith(CONFIG_CHANGED_RESPONSE, {
    ...configToJson(ha, current),
    changes,
    needs_restart: rows?.map(({ name }) => name) ?? null,
  });
}
