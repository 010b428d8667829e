import * as v from "valibot";
import { parseHostPort, present } from "../../base/mod.ts";
import {
  JOIN_RESPONSE,
  JOIN_TOKEN_RESPONSE,
  KEY_RENEWED_RESPONSE,
  NEW_LEADER_RESPONSE,
  NODE_ADDED_RESPONSE,
  NODE_PROMOTED_RESPONSE,
  NODE_REMOVED_RESPONSE,
  SECRET_RESPONSE,
} from "../ha/schemas.ts";
import { CLUSTER } from "../ha/state.ts";
import {
  booleanParameter,
  defineRoute,
  EMPTY_BODY,
  jsonAnswers,
  jsonBody,
  MEMBER_ID_PARAMETER,
  respondWith,
  stringParameter,
} from "../platform/http/define_route.ts";
import { type CallDeadline, Problem, proposeLimitsFor } from "../platform/http/problem.ts";
import type { Route, RouteResponse } from "../platform/http/route.ts";
import { SNAPSHOT_RESPONSE } from "../platform/http/schemas.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { logger } from "../platform/observe/logger.ts";
import { CLUSTER_SECRET, MEMBER_TABLE } from "../platform/state/parts.ts";
import { limitObjection } from "./authority.ts";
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
  newcomerObjection,
  USED_JOIN_TOKENS,
  type UseJoinToken,
} from "./join_token.ts";
import type { Members } from "./members.ts";
import { type LocalAuthority, readApiPin, readAuthority } from "./secret.ts";

const ID = v.pipe(v.number(), v.integer(), v.minValue(1), v.maxValue(1000));
const INDEX = v.pipe(v.number(), v.integer(), v.minValue(0));
const TRANSFER_BODY = v.strictObject({ target: v.optional(ID) });

/** How long a requested election may take. */
const ELECTION_WAIT_MS = 5000;
const MAX_LIFETIME_MS = 7 * 86_400_000;
const NEW_TOKEN = "run pgraft ctl join-token on a member";
const LOG = logger("audit");

const ADD_BODY = v.strictObject({
  id: ID,
  raft_address: v.pipe(v.string(), v.nonEmpty()),
  role: v.optional(v.picklist(["voter", "witness", "learner"]), "voter"),
  expected_configuration_index: v.optional(INDEX),
});

/** The routes that change members and leadership. */
export function membershipRoutes(members: Members): Route[] {
  return [
    defineRoute({
      method: "POST",
      path: "/v1/nodes",
      access: "administer",
      summary: "Add a member",
      body: jsonBody(ADD_BODY),
      answers: jsonAnswers(NODE_ADDED_RESPONSE, [201]),
      handle: ({ body }, { end }) => add(members, body, end),
    }),
    defineRoute({
      method: "DELETE",
      path: "/v1/nodes/:id",
      access: "administer",
      summary: "Remove a member",
      params: { id: MEMBER_ID_PARAMETER },
      query: {
        force: booleanParameter("Remove the member even if too few live members would remain"),
        keep_secret: booleanParameter("Keep the cluster secret valid, although the removed member knows it"),
      },
      answers: jsonAnswers(NODE_REMOVED_RESPONSE),
      handle: async ({ params: { id }, query }, { end }) => {
        members.node.requireMember();
        const { force, keep_secret: keepsSecret } = query;
        // Afterwards the member would not answer.
        const known = await members.findStillKnown(id, keepsSecret);
        await members.remove(id, end, { force, keepsSecret });
        return respondWith(NODE_REMOVED_RESPONSE, { id, removed: true, still_known: known });
      },
    }),
    ...secretRoutes(members),
    defineRoute({
      method: "POST",
      path: "/v1/nodes/:id/promote",
      access: "administer",
      summary: "Make a learner a voter",
      params: { id: MEMBER_ID_PARAMETER },
      answers: jsonAnswers(NODE_PROMOTED_RESPONSE),
      handle: ({ params }, { end }) => promote(members, params.id, end),
    }),
    defineRoute({
      method: "POST",
      path: "/v1/nodes/:id/key",
      access: "administer",
      summary: "Rotate a member's key",
      params: { id: MEMBER_ID_PARAMETER },
      answers: jsonAnswers(KEY_RENEWED_RESPONSE),
      handle: ({ params }, { end }) => renewKey(members, params.id, end),
    }),
    ...leadershipRoutes(members),
    ...joinRoutes(members),
  ];
}

/** The routes for the secret that new nodes need to join. */
function secretRoutes(members: Members): Route[] {
  const tell = (): RouteResponse => respondWith(SECRET_RESPONSE, { secret: members.secret() });
  return [
    defineRoute({
      method: "GET",
      path: "/v1/secret",
      isSecret: true,
      access: "administer",
      summary: "The secret that lets new nodes into the cluster",
      answers: jsonAnswers(SECRET_RESPONSE),
      handle: () => {
        members.node.requireMember();
        return tell();
      },
    }),
    defineRoute({
      method: "POST",
      path: "/v1/secret",
      access: "administer",
      summary: "Rotate the cluster secret",
      body: EMPTY_BODY,
      answers: jsonAnswers(SECRET_RESPONSE),
      handle: async (_input, { end }) => {
        members.node.requireMember();
        await members.rotateSecret(end);
        return tell();
      },
    }),
  ];
}

function leadershipRoutes(members: Members): Route[] {
  return [
    defineRoute({
      method: "POST",
      path: "/v1/transfer",
      access: "operate",
      summary: "Hand leadership over",
      body: jsonBody(TRANSFER_BODY),
      answers: jsonAnswers(NEW_LEADER_RESPONSE),
      handle: ({ body }, { end }) => transfer(members, body.target ?? 0, end),
    }),
    defineRoute({
      method: "POST",
      path: "/v1/election",
      access: "operate",
      summary: "Start an election on this node",
      body: EMPTY_BODY,
      answers: jsonAnswers(NEW_LEADER_RESPONSE),
      handle: () => election(members.node),
    }),
    defineRoute({
      method: "POST",
      path: "/v1/snapshot",
      access: "operate",
      summary: "Take a snapshot now",
      body: EMPTY_BODY,
      answers: jsonAnswers(SNAPSHOT_RESPONSE, [202]),
      handle: () => snapshot(members.node),
    }),
  ];
}

async function add(members: Members, body: v.InferOutput<typeof ADD_BODY>, end: CallDeadline): Promise<RouteResponse> {
  await members.add({
    id: body.id,
    address: body.raft_address,
    role: body.role,
    expectedIndex: body.expected_configuration_index ?? null,
  }, end);
  return respondWith(NODE_ADDED_RESPONSE, { id: body.id, added: true }, 201);
}

async function promote(members: Members, id: number, end: CallDeadline): Promise<RouteResponse> {
  await members.change({ kind: "promote", id }, end);
  return respondWith(NODE_PROMOTED_RESPONSE, { id, promoted: true });
}

async function renewKey(members: Members, id: number, end: CallDeadline): Promise<RouteResponse> {
  members.node.requireMember();
  await members.rotateKey(id, end);
  return respondWith(KEY_RENEWED_RESPONSE, { id, renewed: true });
}

async function transfer(members: Members, target: number, end: CallDeadline): Promise<RouteResponse> {
  members.node.requireJoined();
  const { term } = members.node.raft.leadership();
  await members.change({ kind: "transfer", target }, end);
  // A follower still reports the former leader for a moment after the transfer.
  return await waitForNewLeader(members.node, (leader) => target === 0 ? leader.term > term : leader.id === target);
}

async function election(node: LocalNode): Promise<RouteResponse> {
  node.requireMember();
  node.raft.forceElection();
  return await waitForNewLeader(node, ({ id }) => id === node.id);
}

function snapshot(node: LocalNode): RouteResponse {
  node.requireJoined();
  node.raft.takeSnapshot();
  return respondWith(SNAPSHOT_RESPONSE, { started: true }, 202);
}

/**
 * Responds once this node sees the expected leader.
 *
 * @throws {Problem} If the expected leader is not seen in time.
 */
export async function waitForNewLeader(
  node: LocalNode,
  isExpected: (leader: { id: number; term: number }) => boolean,
): Promise<RouteResponse> {
  const { raft } = node;
  const holds = (): boolean => {
    const { leaderId: id, term } = raft.leadership();
    return id !== 0 && isExpected({ id, term });
  };
  await node.waitFor(holds, ELECTION_WAIT_MS);
  const { leaderId, term } = raft.leadership();
  if (holds()) {
    return respondWith(NEW_LEADER_RESPONSE, { leader_id: leaderId, term });
  }
  throw new Problem("outcome_unknown", "The requested leader was not seen in time; check /v1/cluster");
}

const CREATE_BODY = v.strictObject({
  expires_in_ms: v.optional(
    v.pipe(v.number(), v.integer(), v.minValue(1), v.maxValue(MAX_LIFETIME_MS)),
    JOIN_TOKEN_LIFETIME_MS,
  ),
});

/** The routes by which `pgraft init` adds a node. */
function joinRoutes(members: Members): Route[] {
  return [
    defineRoute({
      method: "POST",
      path: "/v1/join-tokens",
      access: "administer",
      summary: "Create a token that admits one new node",
      body: jsonBody(CREATE_BODY),
      answers: jsonAnswers(JOIN_TOKEN_RESPONSE, [201]),
      handle: ({ body }) => create(members, body.expires_in_ms),
    }),
    defineRoute({
      method: "POST",
      path: "/v1/join",
      access: "open",
      summary: "Use a join token up; the request must be encrypted with that token",
      query: {
        token_id: stringParameter("The public part of the token", { required: true }),
        message: stringParameter("The request, encrypted with the token", { required: true }),
      },
      answers: jsonAnswers(JOIN_RESPONSE),
      handle: ({ query }, { end }) => admit(members, query, end),
    }),
  ];
}

async function requireAuthority(node: LocalNode): Promise<LocalAuthority> {
  const authority = await readAuthority(node.config);
  if (authority && node.schemes.api === "https") return authority;
  throw new Problem(
    "conflict",
    "Join tokens need tls_ca_key in [raft] and tls_cert in [api], as pgraft init writes them: join with pgraft ctl secret show instead",
  );
}

async function create(members: Members, lifetimeMs: number): Promise<RouteResponse> {
  await requireAuthority(members.node);
  const pin = present(await readApiPin(members.node.config), "the API's certificate");
  const secret = await members.node.read(() => members.secret());
  if (members.node.state(CLUSTER_SECRET) === "") {
    throw new Problem(
      "conflict",
      "Joins are blocked while a member is removed: try again, or run pgraft ctl secret rotate",
    );
  }
  const address = present(parseHostPort(members.node.apiAddress), "the API's address");
  const expiresAtMs = Date.now() + lifetimeMs;
  const token = createJoinToken({ secret, pin, address, expiresAtMs });
  return respondWith(JOIN_TOKEN_RESPONSE, { token, expires_at_ms: expiresAtMs }, 201);
}

function invalidToken(): Problem {
  return new Problem("forbidden", `The join token is wrong, or a new cluster secret has revoked it: ${NEW_TOKEN}`);
}

async function admit(
  members: Members,
  { token_id: tokenId, message }: Record<"token_id" | "message", string>,
  end: CallDeadline,
): Promise<RouteResponse> {
  const secret = members.secret();
  const key = joinTokenKey(secret, tokenId);
  const request = decryptJoinMessage(key, message);
  if (!v.is(ADMISSION_REQUEST, request)) throw invalidToken();
  if (joinTokenExpiryMs(tokenId) <= Date.now()) {
    throw new Problem("forbidden", `The join token has expired: ${NEW_TOKEN}`);
  }
  members.node.requireMember();
  const authority = await requireAuthority(members.node);
  await members.node.read(() => {});
  // This node may have been behind a change of the secret, and a revoked token must not use up an ID.
  if (members.secret() !== secret) throw invalidToken();
  refuseNewcomer(members.node, request, authority);
  requireReadyCluster(members.node);
  const { attempt, raftAddress } = request;
  const nodeId = await useToken(members, { tokenId, attempt }, end);
  if (members.secret() !== secret) throw invalidToken();
  LOG.info("A join token was used", { newNode: nodeId, address: raftAddress });
  const admission: Admission = {
    attempt,
    nodeId,
    clusterName: members.node.clusterName,
    peers: members.node.raft.status().members.map(({ address }) => address),
    superuser: members.node.config.postgresql.superuser,
    secret,
    caCertificates: authority.trusted,
    caKey: authority.key,
    tlsNames: [...members.node.config.raft.tlsNames],
  };
  return respondWith(JOIN_RESPONSE, { message: encryptJoinMessage(key, admission) });
}

function refuseNewcomer({ id, raft, machine }: LocalNode, request: AdmissionRequest, authority: LocalAuthority): void {
  const address = parseHostPort(request.raftAddress);
  const others = raft.status().members;
  const twin = others.find((one) => one.address === request.raftAddress);
  const objection = twin
    ? `Node ${twin.id} has the address ${twin.address} already: give another --address, or run pgraft ctl nodes remove ${twin.id}`
    : newcomerObjection(request, { id, table: machine.get(MEMBER_TABLE), others }) ??
      limitObjection(authority, address ? [address.host] : []);
  if (objection !== null) throw new Problem("conflict", objection);
}

function requireReadyCluster({ kind, machine }: LocalNode): void {
  // A new node lacks the first user's password, so it must not be the one that creates the database.
  if (kind === "data" && machine.get(CLUSTER).systemId === null) {
    throw new Problem("busy", "The cluster has no database yet");
  }
}

async function useToken(members: Members, use: Omit<UseJoinToken, "takenIds">, end: CallDeadline): Promise<number> {
  const { raft, machine } = members.node;
  const takenIds = [...raft.status().members, ...machine.get(MEMBER_TABLE).values()].map(({ id }) => id);
  const result = await members.node.proposer.propose(USED_JOIN_TOKENS, { ...use, takenIds }, proposeLimitsFor(end));
  switch (result.kind) {
    case "admitted":
      return result.nodeId;
    case "used":
      throw new Problem("forbidden", `The join token was already used, for node ${result.nodeId}: ${NEW_TOKEN}`);
    case "full":
      throw new Problem(
        "conflict",
        "Every node ID has been used: configure the node by hand, with the ID of a removed one",
      );
  }
}
