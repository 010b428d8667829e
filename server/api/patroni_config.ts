import * as v from "valibot";
import type {
  ClusterState,
  NamedHbaRule,
  SyncMode,
} from "../../pg/cluster/mod.ts";
import type { Route, RouteCall, RouteResponse } from "../http/mod.ts";
import {
  changeConfig,
  currentClusterConfig,
  type HbaChange,
  parseClusterChanges,
  setPaused,
} from "../postgres/mod.ts";
import { hasRight, Problem } from "../request/mod.ts";
import { PATRONI_CONFIG_RESPONSE } from "../schemas/mod.ts";
import { PARAMETER_VALUES, parameterChangesOf } from "./config.ts";
import { type NodeContext, requireHa, requireHaForChange } from "./context.ts";
import {
  defineRoute,
  jsonAnswers,
  jsonBody,
  respondWith,
} from "./define_route.ts";
import { recodeProblem } from "./patroni_format.ts";

const NO_EQUAL =
  "pgraft has no such setting, so nothing was changed; GET /config shows those it has";
const BODY = v.strictObject({
  synchronous_mode: v.optional(
    v.union([v.boolean(), v.picklist(["on", "off", "quorum"])]),
  ),
  synchronous_mode_strict: v.optional(v.nullable(v.boolean())),
  maximum_lag_on_failover: v.optional(v.union([v.number(), v.string()])),
  pause: v.optional(v.nullable(v.boolean())),
  postgresql: v.optional(v.strictObject({
    parameters: v.optional(PARAMETER_VALUES),
    pg_hba: v.optional(v.array(v.string())),
  }, NO_EQUAL)),
}, NO_EQUAL);

type Body = v.InferOutput<typeof BODY>;

/** Patroni's routes of the dynamic configuration. */
export function patroniConfigRoutes(context: NodeContext): Route[] {
  const answers = jsonAnswers(PATRONI_CONFIG_RESPONSE);
  return [
    {
      method: "GET",
      path: "/config",
      access: "read",
      summary: "Patroni: the configuration",
      answers,
      handle: (call) => show(requireHa(context).state(), call),
    },
    ...(["PATCH", "PUT"] as const).map((method) =>
      defineRoute({
        method,
        path: "/config",
        access: "administer",
        summary: `Patroni: ${
          method === "PUT" ? "replace" : "change"
        } the configuration`,
        body: jsonBody(BODY),
        answers,
        handle: ({ body }, call) => change(context, body, call),
      })
    ),
  ];
}

function show(state: ClusterState, { identity }: RouteCall): RouteResponse {
  const { parameters, hba, cluster } = currentClusterConfig(state);
  const { synchronousMode: mode, maximumLagBytes } = cluster;
  return respondWith(PATRONI_CONFIG_RESPONSE, {
    synchronous_mode: mode !== "off" && "quorum",
    synchronous_mode_strict: mode === "strict",
    maximum_lag_on_failover: maximumLagBytes,
    ...state.paused && { pause: true },
    postgresql: hasRight(identity, "administer")
      ? { parameters, pg_hba: hba.map(({ rule }) => rule) }
      : {
        parameters: Object.fromEntries(
          Object.keys(parameters).map((name) => [name, null]),
        ),
      },
  });
}

async function change(
  context: NodeContext,
  body: Body,
  call: RouteCall,
): Promise<RouteResponse> {
  const { method } = call.request;
  const replaces = method === "PUT";
  const { parameters, pg_hba: lines } = body.postgresql ?? {};
  if (replaces && (!parameters || Object.values(parameters).includes(null))) {
    // The document that a reader gets has only nulls, and would reset every parameter.
    throw new Problem(
      "bad_request",
      "postgresql.parameters: PUT needs all parameters with their values; use PATCH to change a part",
    );
  }
  const ha = requireHaForChange(context, call);
  await ha.confirm();
  const { version, cluster, hba } = currentClusterConfig(ha.state());
  const lag = body.maximum_lag_on_failover;
  await changeConfig(ha, {
    parameters: parameterChangesOf(parameters ?? {}),
    replaces,
    cluster: parseClusterChanges({
      synchronous_mode: modeAfterPatch(cluster.synchronousMode, body),
      ...lag !== undefined && { maximum_lag_on_failover: String(lag) },
    }),
    hba: lines ? hbaChangeOf(hba, lines, version + 1) : null,
    author: call.identity.caller,
    comment: `${method} /config`,
    expectedVersion: version,
  }).catch((error) => {
    throw recodeProblem(error, "precondition_failed", "conflict");
  });
  if (replaces || body.pause !== undefined) {
    await setPaused(ha, body.pause === true);
  }
  return show(ha.state(), call);
}

/** Merges Patroni's two switches into the mode. One that is left out never weakens it. */
export function modeAfterPatch(
  current: SyncMode,
  { synchronous_mode: mode, synchronous_mode_strict: strict }: Body,
): SyncMode {
  if (mode === false || mode === "off") return "off";
  if (mode === undefined && current === "off") {
    if (!strict) return "off";
    throw new Problem(
      "bad_request",
      "synchronous_mode_strict: turn synchronous_mode on as well",
    );
  }
  const isStrict = strict === undefined ? current === "strict" : strict;
  return isStrict ? "strict" : "quorum";
}

/** Replaces all rules. A line that exists keeps its name; a new one is named after its version and place. */
function hbaChangeOf(
  current: readonly NamedHbaRule[],
  lines: readonly string[],
  version: number,
): HbaChange {
  const names = new Map(current.map(({ name, rule }) => [rule, name]));
  const wanted = lines.map((line, at) =>
    [names.get(line) ?? `rule_${version}_${at + 1}`, line] as const
  );
  const removed = current.map(({ name }) => [name, null] as const);
  return {
    kind: "edit",
    rules: Object.fromEntries<string | null>([...removed, ...wanted]),
    order: wanted.map(([name]) => name),
  };
}
