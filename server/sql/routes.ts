import * as v from "valibot";
import type { Ha } from "../ha/ha.ts";
import { SQL_OPERATION_RESPONSE, SQL_SUBMITTED_RESPONSE } from "../kv/schemas.ts";
import { defineRoute, integerParameter, jsonAnswers, jsonBody, respondWith } from "../platform/http/define_route.ts";
import { Problem } from "../platform/http/problem.ts";
import type { Route, RouteCall, RouteResponse } from "../platform/http/route.ts";
import { EXTENSION_RESPONSE } from "../platform/http/schemas.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { CONTROL_DATABASE, installExtension } from "./extension.ts";
import {
  findSqlOperation,
  operationToJson,
  SQL_QUEUE,
  submissionIndex,
  submissionOf,
  waitForSqlOperation,
} from "./queue.ts";

/** How long an operation is waited for. */
const RUN_WAIT_MS = 55_000;
const NAME = v.pipe(v.string(), v.nonEmpty(), v.maxLength(63));
const SQL_BODY = v.strictObject({
  sql: v.pipe(v.string(), v.nonEmpty()),
  kind: v.optional(v.string(), "custom"),
  database: v.optional(NAME, CONTROL_DATABASE),
  role: v.optional(NAME),
  wait: v.optional(v.boolean(), true),
});
const EXTENSION_BODY = v.strictObject({ database: v.optional(NAME, CONTROL_DATABASE) });

/** The routes of replicated SQL and of the extension. */
export function sqlRoutes(ha: Ha): Route[] {
  return [
    defineRoute({
      method: "POST",
      path: "/v1/sql",
      access: "administer",
      summary: "Run statements once on the primary",
      body: jsonBody(SQL_BODY),
      answers: jsonAnswers(SQL_SUBMITTED_RESPONSE, [201]),
      handle: ({ body }, call) => submit(ha.node, body, call),
    }),
    defineRoute({
      method: "GET",
      path: "/v1/sql/:index",
      access: "administer",
      summary: "The outcome of submitted statements",
      params: { index: integerParameter("The Raft index of the statements", { min: 1 }) },
      answers: jsonAnswers(SQL_OPERATION_RESPONSE),
      handle: ({ params }) => read(ha.node, params.index),
    }),
    defineRoute({
      method: "POST",
      path: "/v1/extension",
      access: "administer",
      summary: "Install the extension",
      body: jsonBody(EXTENSION_BODY),
      answers: jsonAnswers(EXTENSION_RESPONSE),
      handle: ({ body }) => installHere(ha, body.database),
    }),
  ];
}

async function submit(node: LocalNode, body: v.InferOutput<typeof SQL_BODY>, call: RouteCall): Promise<RouteResponse> {
  node.requireMember();
  const role = body.role ?? node.config.postgresql.superuser;
  const command = submissionOf({ ...body, role });
  const index = submissionIndex(await node.proposer.proposeOnce(SQL_QUEUE, command, call));
  const operation = body.wait
    ? await waitForSqlOperation(node, index, RUN_WAIT_MS, call.request.signal)
    : findSqlOperation(node, index);
  if (operation) {
    return respondWith(SQL_SUBMITTED_RESPONSE, operationToJson(operation), 201);
  }
  return respondWith(SQL_SUBMITTED_RESPONSE, { raft_index: index, state: "waiting" }, 201);
}

async function read(node: LocalNode, index: number): Promise<RouteResponse> {
  const operation = await node.read(() => findSqlOperation(node, index));
  if (operation) {
    return respondWith(SQL_OPERATION_RESPONSE, operationToJson(operation));
  }
  throw new Problem("not_found", `There is no operation ${index}, or its result is no longer kept`);
}

async function installHere(ha: Ha, database: string): Promise<RouteResponse> {
  const instance = ha.local?.instance ?? null;
  if (!instance) {
    throw new Problem("conflict", "This node has no PostgreSQL");
  }
  const { files, action, form, version } = await installExtension(instance, database);
  return respondWith(EXTENSION_RESPONSE, { database, action, form, version, files });
}
