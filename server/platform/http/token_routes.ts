import { createHash, randomBytes } from "node:crypto";
import * as v from "valibot";
import type { LocalNode } from "../local_node.ts";
import {
  defineRoute,
  jsonAnswers,
  jsonBody,
  respondWith,
  stringParameter,
} from "./define_route.ts";
import {
  type CallDeadline,
  Problem,
  RIGHTS,
  shortDigestOf,
} from "./problem.ts";
import type { Route, RouteCall, RouteResponse } from "./route.ts";
import {
  CHANGE_RESPONSE,
  TOKEN_CREATED_RESPONSE,
  TOKEN_REVOKED_RESPONSE,
  type TokenJson,
  TOKENS_RESPONSE,
} from "./schemas.ts";
import { isTokenName, type NamedToken, TOKENS } from "./tokens.ts";

const TOKEN_BYTES = 32;
const MAX_PREFIX_CHARS = 500;
/** The prefix makes a leaked token recognizable. */
const TOKEN_PREFIX = "pgraft_";
/** A hundred years, so that every expiry is a valid date. */
const MAX_LIFETIME_MS = 36_500 * 86_400_000;
const ID = { id: stringParameter("The Idempotency-Key of the change") };

const CREATE_BODY = v.strictObject({
  name: v.string(),
  right: v.picklist(RIGHTS),
  prefix: v.optional(v.pipe(v.string(), v.maxLength(MAX_PREFIX_CHARS))),
  expires_in_ms: v.optional(
    v.pipe(v.number(), v.integer(), v.minValue(1), v.maxValue(MAX_LIFETIME_MS)),
  ),
});

/** The routes for named tokens, which are valid on every node. */
export function tokenRoutes(node: LocalNode): Route[] {
  return [
    ...changeRoutes(node),
    defineRoute({
      method: "POST",
      path: "/v1/tokens",
      access: "administer",
      summary: "Create an API token",
      body: jsonBody(CREATE_BODY),
      answers: jsonAnswers(TOKEN_CREATED_RESPONSE, [201]),
      handle: ({ body }, { end }) => create(node, body, end),
    }),
    defineRoute({
      method: "GET",
      path: "/v1/tokens",
      access: "administer",
      summary: "List the tokens and their rights",
      answers: jsonAnswers(TOKENS_RESPONSE),
      handle: () => list(node),
    }),
    defineRoute({
      method: "DELETE",
      path: "/v1/tokens/:name",
      access: "administer",
      summary: "Revoke a token",
      params: { name: stringParameter("The token's name") },
      answers: jsonAnswers(TOKEN_REVOKED_RESPONSE),
      handle: ({ params }, call) => revoke(node, params.name, call),
    }),
  ];
}

async function create(
  node: LocalNode,
  { name, right, prefix = "", expires_in_ms: lifeMs }: v.InferOutput<
    typeof CREATE_BODY
  >,
  end: CallDeadline,
): Promise<RouteResponse> {
  if (!isTokenName(name)) {
    throw new Problem(
      "bad_request",
      "name: it must be 1 to 63 letters, digits, dots and hyphens, and begin with a letter or digit",
    );
  }
  if (prefix !== "" && right !== "keys") {
    throw new Problem(
      "bad_request",
      "prefix: only a token with the right keys can have one",
    );
  }
  const secret = TOKEN_PREFIX + randomBytes(TOKEN_BYTES).toString("base64url");
  const createdAtMs = Date.now();
  const token: NamedToken = {
    name,
    right,
    prefix,
    hash: createHash("sha256").update(secret).digest("hex"),
    createdAtMs,
    expiresAtMs: lifeMs === undefined ? null : createdAtMs + lifeMs,
  };
  const result = await node.proposer.proposeStep(TOKENS, {
    type: "create",
    token,
  }, end);
  if (result.kind === "refused") throw new Problem("conflict", result.why);
  return respondWith(TOKEN_CREATED_RESPONSE, {
    ...tokenToJson(token),
    token: secret,
  }, 201);
}

async function list(node: LocalNode): Promise<RouteResponse> {
  const table = await node.read(() => node.state(TOKENS));
  return respondWith(TOKENS_RESPONSE, {
    tokens: [...table.values()].map(tokenToJson),
  });
}

async function revoke(
  node: LocalNode,
  name: string,
  call: RouteCall,
): Promise<RouteResponse> {
  const result = await node.proposer.proposeOnce(TOKENS, {
    type: "revoke",
    name,
  }, call);
  if (result.kind === "done") {
    return respondWith(TOKEN_REVOKED_RESPONSE, { name, revoked: true });
  }
  throw new Problem("not_found", `There is no token "${name}"`);
}

function tokenToJson(
  { name, right, prefix, createdAtMs, expiresAtMs }: NamedToken,
): TokenJson {
  return {
    name,
    right,
    prefix,
    created_at_ms: createdAtMs,
    expires_at_ms: expiresAtMs,
  };
}

/** The routes to query or cancel a change whose response the client never received. */
function changeRoutes(node: LocalNode): Route[] {
  return [
    defineRoute({
      method: "GET",
      path: "/v1/changes/:id",
      access: "read",
      summary: "The outcome of a change",
      params: ID,
      answers: jsonAnswers(CHANGE_RESPONSE),
      handle: ({ params }) => getChangeState(node, params.id),
    }),
    defineRoute({
      method: "DELETE",
      path: "/v1/changes/:id",
      access: "operate",
      summary: "Cancel a change that is not committed yet",
      params: ID,
      answers: jsonAnswers(CHANGE_RESPONSE),
      handle: ({ params }, { end }) => cancel(node, params.id, end),
    }),
  ];
}

async function getChangeState(
  node: LocalNode,
  id: string,
): Promise<RouteResponse> {
  const { machine } = node;
  const { kind, ...more } = await node.read(() =>
    machine.change(shortDigestOf(id))
  );
  return respondWith(CHANGE_RESPONSE, { id, state: kind, ...more });
}

async function cancel(
  node: LocalNode,
  id: string,
  end: CallDeadline,
): Promise<RouteResponse> {
  node.requireMember();
  await node.internal.cancel(shortDigestOf(id), end);
  return await getChangeState(node, id);
}
