import * as v from "valibot";
import { parseHostPort, present } from "../../base/mod.ts";
import type { Route, RouteResponse } from "../http/mod.ts";
import {
  type Admission,
  ADMISSION_REQUEST,
  type AdmissionRequest,
  createJoinToken,
  decryptJoinMessage,
  encryptJoinMessage,
  JOIN_TOKEN_LIFETIME_MS,
  joinTokenExpiryMs,
  joinTokenKey,
  limitObjection,
  type LocalAuthority,
  newcomerObjection,
} from "../join/mod.ts";
import { logger } from "../observe/mod.ts";
import {
  type CallDeadline,
  Problem,
  proposeLimitsFor,
} from "../request/mod.ts";
import { JOIN_RESPONSE, JOIN_TOKEN_RESPONSE } from "../schemas/mod.ts";
import type { JoinTokenResult, UseJoinToken } from "../state/mod.ts";
import { type NodeContext, proposePart, requireMember } from "./context.ts";
import {
  defineRoute,
  jsonAnswers,
  jsonBody,
  respondWith,
  stringParameter,
} from "./define_route.ts";
import { readWithConsistency } from "./read_consistency.ts";

const MAX_LIFETIME_MS = 7 * 86_400_000;
const NEW_TOKEN = "run pgraft ctl join-token on a member";

const CREATE_BODY = v.strictObject({
  expires_in_ms: v.optional(
    v.pipe(v.number(), v.integer(), v.minValue(1), v.maxValue(MAX_LIFETIME_MS)),
    JOIN_TOKEN_LIFETIME_MS,
  ),
});

const LOG = logger("audit");

/** The routes by which `pgraft init` adds a node. */
export function joinRoutes(context: NodeContext): Route[] {
  return [
    defineRoute({
      method: "POST",
      path: "/v1/join-tokens",
      access: "administer",
      summary: "Create a token that admits one new node",
      body: jsonBody(CREATE_BODY),
      answers: jsonAnswers(JOIN_TOKEN_RESPONSE, [201]),
      handle: ({ body }) => create(context, body.expires_in_ms),
    }),
    defineRoute({
      method: "POST",
      path: "/v1/join",
      access: "open",
      summary:
        "Use a join token up; the request must be encrypted with that token",
      query: {
        token_id: stringParameter("The public part of the token", {
          required: true,
        }),
        message: stringParameter("The request, encrypted with the token", {
          required: true,
        }),
      },
      answers: jsonAnswers(JOIN_RESPONSE),
      handle: ({ query }, { end }) => admit(context, query, end),
    }),
  ];
}

async function requireAuthority(context: NodeContext): Promise<LocalAuthority> {
  const authority = await context.authority();
  if (authority && context.schemes.api === "https") return authority;
  throw new Problem(
    "conflict",
    "Join tokens need tls_ca_key in [raft] and tls_cert in [api], as pgraft init writes them: join with pgraft ctl secret show instead",
  );
}

async function create(
  context: NodeContext,
  lifetimeMs: number,
): Promise<RouteResponse> {
  await requireAuthority(context);
  const pin = present(await context.apiPin(), "the API's certificate");
  const secret = await readWithConsistency(context, false, context.secret);
  if (context.machine.secret() === "") {
    throw new Problem(
      "conflict",
      "Joins are blocked while a member is removed: try again, or run pgraft ctl secret rotate",
    );
  }
  const address = present(
    parseHostPort(context.apiAddress),
    "the API's address",
  );
  const expiresAtMs = Date.now() + lifetimeMs;
  const token = createJoinToken({ secret, pin, address, expiresAtMs });
  return respondWith(
    JOIN_TOKEN_RESPONSE,
    { token, expires_at_ms: expiresAtMs },
    201,
  );
}

function invalidToken(): Problem {
  return new Problem(
    "forbidden",
    `The join token is wrong, or a new cluster secret has revoked it: ${NEW_TOKEN}`,
  );
}

async function admit(
  context: NodeContext,
  { token_id: tokenId, message }: Record<"token_id" | "message", string>,
  end: CallDeadline,
): Promise<RouteResponse> {
  const secret = context.secret();
  const key = joinTokenKey(secret, tokenId);
  const request = decryptJoinMessage(key, message);
  if (!v.is(ADMISSION_REQUEST, request)) throw invalidToken();
  if (joinTokenExpiryMs(tokenId) <= Date.now()) {
    throw new Problem("forbidden", `The join token has expired: ${NEW_TOKEN}`);
  }
  requireMember(context);
  const authority = await requireAuthority(context);
  await readWithConsistency(context, false, () => {});
  // This node may have been behind a change of the secret, and a revoked token must not use up an ID.
  if (context.secret() !== secret) throw invalidToken();
  refuseNewcomer(context, request, authority);
  requireReadyCluster(context);
  const { attempt, raftAddress } = request;
  const nodeId = await useToken(context, { tokenId, attempt }, end);
  if (context.secret() !== secret) throw invalidToken();
  LOG.info("A join token was used", { newNode: nodeId, address: raftAddress });
  const admission: Admission = {
    attempt,
    nodeId,
    clusterName: context.clusterName,
    peers: context.raft.status().members.map(({ address }) => address),
    superuser: context.superuser,
    secret,
    caCertificates: authority.trusted,
    caKey: authority.key,
    tlsNames: [...context.tlsNames],
  };
  return respondWith(JOIN_RESPONSE, {
    message: encryptJoinMessage(key, admission),
  });
}

function refuseNewcomer(
  { id, raft, machine }: NodeContext,
  request: AdmissionRequest,
  authority: LocalAuthority,
): void {
  const address = parseHostPort(request.raftAddress);
  const others = raft.status().members;
  const twin = others.find((one) => one.address === request.raftAddress);
  const objection = twin
    ? `Node ${twin.id} has the address ${twin.address} already: give another --address, or run pgraft ctl nodes remove ${twin.id}`
    : newcomerObjection(request, { id, table: machine.members(), others }) ??
      limitObjection(authority, address ? [address.host] : []);
  if (objection !== null) throw new Problem("conflict", objection);
}

function requireReadyCluster({ kind, machine }: NodeContext): void {
  // A new node lacks the first user's password, so it must not be the one that creates the database.
  if (kind === "data" && machine.cluster().systemId === null) {
    throw new Problem("busy", "The cluster has no database yet");
  }
}

async function useToken(
  context: NodeContext,
  use: Omit<UseJoinToken, "takenIds">,
  end: CallDeadline,
): Promise<number> {
  const { raft, machine } = context;
  const takenIds = [...raft.status().members, ...machine.members().values()]
    .map(({ id }) => id);
  const data = new TextEncoder().encode(JSON.stringify({ ...use, takenIds }));
  const bytes = await proposePart(
    context,
    { part: "joins", once: null, data },
    proposeLimitsFor(end),
  );
  const result: JoinTokenResult = JSON.parse(new TextDecoder().decode(bytes));
  switch (result.kind) {
    case "admitted":
      return result.nodeId;
    case "used":
      throw new Problem(
        "forbidden",
        `The join token was already used, for node ${result.nodeId}: ${NEW_TOKEN}`,
      );
    case "full":
      throw new Problem(
        "conflict",
        "Every node ID has been used: configure the node by hand, with the ID of a removed one",
      );
  }
}
