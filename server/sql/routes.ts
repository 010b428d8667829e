import * as v from "valibot";
import { type NodeContext, proposeForCall, requireMember } from "../context.ts";
import { readWithConsistency } from "../kv/routes.ts";
import {
  SQL_OPERATION_RESPONSE,
  SQL_SUBMITTED_RESPONSE,
} from "../kv/schemas.ts";
import {
  defineRoute,
  integerParameter,
  jsonAnswers,
  jsonBody,
  respondWith,
} from "../platform/http/define_route.ts";
import { Problem } from "../platform/http/problem.ts";
import type {
  Route,
  RouteCall,
  RouteResponse,
} from "../platform/http/route.ts";
import { EXTENSION_RESPONSE } from "../platform/http/schemas.ts";
import { CONTROL_DATABASE, installExtension } from "./extension.ts";
import {
  encodeSubmission,
  findSqlOperation,
  operationToJson,
  submissionIndex,
  waitForSqlOperation,
} from "./submit.ts";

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
const EXTENSION_BODY = v.strictObject({
  database: v.optional(NAME, CONTROL_DATABASE),
});

/** The routes of replicated SQL and of the extension. */
export function sqlRoutes(context: NodeContext): Route[] {
  return [
    defineRoute({
      method: "POST",
      path: "/v1/sql",
      access: "administer",
      summary: "Run statements once on the primary",
      body: jsonBody(SQL_BODY),
      answers: jsonAnswers(SQL_SUBMITTED_RESPONSE, [201]),
      handle: ({ body }, call) => submit(context, body, call),
    }),
    defineRoute({
      method: "GET",
      path: "/v1/sql/:index",
      access: "administer",
      summary: "The outcome of submitted statements",
      params: {
        index: integerParameter("The Raft index of the statements", { min: 1 }),
      },
      answers: jsonAnswers(SQL_OPERATION_RESPONSE),
      handle: ({ params }) => read(context, params.index),
    }),
    defineRoute({
      method: "POST",
      path: "/v1/extension",
      access: "administer",
      summary: "Install the extension",
      body: jsonBody(EXTENSION_BODY),
      answers: jsonAnswers(EXTENSION_RESPONSE),
      handle: ({ body }) => installHere(context, body.database),
    }),
  ];
}

async function submit(
  context: NodeContext,
  body: v.InferOutput<typeof SQL_BODY>,
  call: RouteCall,
): Promise<RouteResponse> {
  requireMember(context);
  const role = body.role ?? context.superuser;
  const data = encodeSubmission({ ...body, role });
  const index = submissionIndex(
    await proposeForCall(context, call, "sql", data),
  );
  const operation = body.wait
    ? await waitForSqlOperation(
      context,
      index,
      RUN_WAIT_MS,
      call.request.signal,
    )
    : findSqlOperation(context, index);
  if (operation) {
    return respondWith(SQL_SUBMITTED_RESPONSE, operationToJson(operation), 201);
  }
  return respondWith(SQL_SUBMITTED_RESPONSE, {
    raft_index: index,
    state: "waiting",
  }, 201);
}

async function read(
  context: NodeContext,
  index: number,
): Promise<RouteResponse> {
  const operation = await readWithConsistency(
    context,
    false,
    () => findSqlOperation(context, index),
  );
  if (operation) {
    return respondWith(SQL_OPERATION_RESPONSE, operationToJson(operation));
  }
  throw new Problem(
    "not_found",
    `There is no operation ${index}, or its result is no longer kept`,
  );
}

async function installHere(
  context: NodeContext,
  database: string,
): Promise<RouteResponse> {
  const instance = context.instance();
  if (!instance) {
    throw new Problem("conflict", "This node has no PostgreSQL");
  }
  const { files, action, form, version } = await installExtension(
    instance,
    database,
  );
  return respondWith(EXTENSION_RESPONSE, {
    database,
    action,
    form,
    version,
    files,
  });
}
