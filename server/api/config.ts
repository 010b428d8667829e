import * as v from "valibot";
import { type Answer, jsonAnswer, type Route } from "../http/mod.ts";
import {
  changeConfig,
  configInForce,
  configOf,
  configToJson,
  configVersionsToJson,
  type ConfigWish,
  diffParameters,
  type HbaChange,
  type HighAvailability,
  type ParameterChanges,
  readClusterChanges,
  textOf,
} from "../postgres/mod.ts";
import { type Identity, mayDo } from "../request/mod.ts";
import { haFor, haOf, type NodeContext } from "./context.ts";
import { type Body, bodyOf, defineRoute, wholeOr } from "./define_route.ts";
import * as answers from "./responses.ts";

const MAX_AUTHOR_CHARS = 100;
const MAX_COMMENT_CHARS = 500;

/** The author and the comment of a configuration change. */
export const BY = {
  author: v.optional(v.pipe(v.string(), v.maxLength(MAX_AUTHOR_CHARS)), ""),
  comment: v.optional(v.pipe(v.string(), v.maxLength(MAX_COMMENT_CHARS)), ""),
};

/** The authenticated caller of a change. */
interface By {
  readonly by: Identity;
}

/** The author for the history. The claimed name is unverified, so the authenticated caller is always included. */
export function authorOf({ caller }: Identity, said: string): string {
  return said === "" ? caller : `${said} (${caller})`;
}

const DECIDED_BY = {
  ...BY,
  expected_version: v.optional(v.pipe(v.number(), v.integer(), v.minValue(1))),
};
const CHANGE_BODY = v.strictObject({
  parameters: v.optional(
    v.record(
      v.string(),
      v.nullable(v.union([v.string(), v.number(), v.boolean()])),
    ),
    {},
  ),
  cluster: v.optional(
    v.record(v.string(), v.union([v.string(), v.number()])),
    {},
  ),
  hba: v.optional(v.record(v.string(), v.nullable(v.string()))),
  hba_order: v.optional(v.array(v.string())),
  ...DECIDED_BY,
});
const ROLLBACK_BODY = v.strictObject({
  version: v.pipe(v.number(), v.integer(), v.minValue(1)),
  ...DECIDED_BY,
});

/** The routes of the configuration, which is the same for all members. */
export function configRoutes(context: NodeContext): Route[] {
  const change = <B extends object>(
    path: string,
    summary: string,
    body: Body<B>,
    handle: (ha: HighAvailability, body: B & By) => Promise<Answer>,
  ): Route =>
    defineRoute({
      method: "POST",
      path,
      access: "administer",
      summary,
      body,
      answers: answers.CONFIG_CHANGED,
      handle: ({ body }, call) =>
        handle(haFor(context, call), { ...body, by: call.identity }),
    });
  return [
    defineRoute({
      method: "GET",
      path: "/v1/config",
      access: "read",
      summary:
        "PostgreSQL's parameters and the cluster's settings, for all members",
      query: {
        version: wholeOr(null, "An earlier version of them", { min: 1 }),
      },
      answers: answers.CONFIG,
      handle: ({ query }, { identity }) =>
        show(haOf(context), query.version, identity),
    }),
    defineRoute({
      method: "GET",
      path: "/v1/config/history",
      access: "read",
      summary: "Their versions, newest first",
      answers: answers.CONFIG_VERSIONS,
      handle: (_input, { identity }) => showHistory(haOf(context), identity),
    }),
    change(
      "/v1/config",
      "Change PostgreSQL's parameters and the cluster's settings",
      bodyOf(CHANGE_BODY),
      set,
    ),
    change(
      "/v1/config/rollback",
      "Go back to a version of them",
      bodyOf(ROLLBACK_BODY),
      rollback,
    ),
  ];
}

/** A value may hold a password or a key, which only administrators see; others see the names. */
function show(
  ha: HighAvailability,
  version: number | null,
  identity: Identity,
): Answer {
  const config = version === null
    ? configInForce(ha.state())
    : configOf(ha.state(), version);
  const json = configToJson(ha, config);
  if (mayDo(identity, "administer")) return jsonAnswer(json);
  const names = Object.keys(config.parameters);
  const parameters = Object.fromEntries(names.map((name) => [name, null]));
  const hba = config.hba?.map(({ name }) => ({ name, rule: null })) ?? null;
  return jsonAnswer({ ...json, parameters, hba });
}

function showHistory(ha: HighAvailability, identity: Identity): Answer {
  const json = configVersionsToJson(ha);
  if (mayDo(identity, "administer")) return jsonAnswer(json);
  const versions = json.versions.map(({ changes, ...head }) => ({
    ...head,
    changes: changes && changes.map(({ name }) => ({ name })),
  }));
  return jsonAnswer({ versions });
}

async function set(
  ha: HighAvailability,
  body: v.InferOutput<typeof CHANGE_BODY> & By,
): Promise<Answer> {
  const parameters: ParameterChanges = Object.fromEntries(
    Object.entries(body.parameters).map(([name, value]) => [
      name,
      typeof value === "boolean"
        ? (value ? "on" : "off")
        : value === null
        ? null
        : String(value),
    ]),
  );
  const cluster = readClusterChanges(
    Object.fromEntries(
      Object.entries(body.cluster).map(([name, value]) => [
        name,
        String(value),
      ]),
    ),
  );
  const hba: HbaChange | null = body.hba || body.hba_order
    ? { kind: "edit", rules: body.hba ?? {}, order: body.hba_order ?? [] }
    : null;
  return await put(ha, { parameters, replaces: false, cluster, hba }, body);
}

async function rollback(
  ha: HighAvailability,
  body: v.InferOutput<typeof ROLLBACK_BODY> & By,
): Promise<Answer> {
  await ha.confirm();
  // Cluster settings that the old version lacks keep their values.
  const { parameters, cluster = {}, hba: rules } = configOf(
    ha.state(),
    body.version,
  );
  const hba: HbaChange | null = rules ? { kind: "replace", rules } : null;
  const comment = body.comment || `Back to version ${body.version}`;
  return await put(ha, { parameters, replaces: true, cluster, hba }, {
    ...body,
    comment,
  });
}

async function put(
  ha: HighAvailability,
  wish: Pick<ConfigWish, "parameters" | "replaces" | "cluster" | "hba">,
  { by, author, comment, expected_version: expected }: By & {
    readonly author: string;
    readonly comment: string;
    readonly expected_version?: number | undefined;
  },
): Promise<Answer> {
  const before = configInForce(ha.state());
  const after = await changeConfig(ha, {
    ...wish,
    author: authorOf(by, author),
    comment,
    expectedVersion: expected ?? null,
  });
  return jsonAnswer({
    ...configToJson(ha, after),
    changes: diffParameters(textOf(before), textOf(after)),
  });
}
