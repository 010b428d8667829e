import * as v from "valibot";
import {
  messageOf,
  parseHostPort,
  present,
  systemClock,
  waitForChange,
} from "../../base/mod.ts";
import type { RaftServer } from "../../raft/mod.ts";
import {
  type LeaderOperation,
  type NodeContext,
  type NodeProgress,
  proposePart,
  requireJoined,
  requireMember,
} from "../context.ts";
import { withRequestDeadline } from "../ha/ha.ts";
import { removeFromSyncRules } from "../ha/operator_requests.ts";
import {
  JOIN_RESPONSE,
  JOIN_TOKEN_RESPONSE,
  KEY_RENEWED_RESPONSE,
  NEW_LEADER_RESPONSE,
  NODE_ADDED_RESPONSE,
  NODE_PROMOTED_RESPONSE,
  NODE_REMOVED_RESPONSE,
  SECRET_RESPONSE,
  type StillKnownJson,
} from "../ha/schemas.ts";
import { clusterToJson } from "../ha/status.ts";
import { readWithConsistency } from "../kv/routes.ts";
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
import {
  type CallDeadline,
  Problem,
  proposeLimitsFor,
} from "../platform/http/problem.ts";
import type { Route, RouteResponse } from "../platform/http/route.ts";
import { SNAPSHOT_RESPONSE } from "../platform/http/schemas.ts";
import { logger } from "../platform/observe/logger.ts";
import { askEachMember } from "../platform/peers/ask_members.ts";
import { limitObjection } from "./authority.ts";
import {
  addressObjection,
  createJoinToken,
  decryptJoinMessage,
  encryptJoinMessage,
  JOIN_TOKEN_LIFETIME_MS,
  joinTokenExpiryMs,
  joinTokenKey,
  newcomerObjection,
} from "./join_token.ts";
import type { JoinTokenResult, UseJoinToken } from "./joins.ts";
import type { LocalAuthority } from "./own_certificate.ts";
import {
  type Admission,
  ADMISSION_REQUEST,
  type AdmissionRequest,
} from "./schemas.ts";
import { listStillKnown } from "./shared_secrets.ts";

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

/** The parts of the node that the membership and leadership routes use. */
interface MembershipRouteContext extends
  NodeProgress,
  Pick<
    NodeContext,
    | "id"
    | "identityAt"
    | "order"
    | "renewKey"
    | "ha"
    | "secret"
    | "changeSecret"
    | "withoutNewcomers"
  > {
  readonly raft: Pick<
    RaftServer,
    "leadership" | "onChange" | "forceElection" | "takeSnapshot"
  >;
}

/** The routes that change members and leadership. */
export function membershipRoutes(
  context: MembershipRouteContext,
  stillKnown: (id: number, keepsSecret: boolean) => Promise<StillKnownJson[]>,
): Route[] {
  return [
    defineRoute({
      method: "POST",
      path: "/v1/nodes",
      access: "administer",
      summary: "Add a member",
      body: jsonBody(ADD_BODY),
      answers: jsonAnswers(NODE_ADDED_RESPONSE, [201]),
      handle: ({ body }, { end }) => add(context, body, end),
    }),
    defineRoute({
      method: "DELETE",
      path: "/v1/nodes/:id",
      access: "administer",
      summary: "Remove a member",
      params: { id: MEMBER_ID_PARAMETER },
      query: {
        force: booleanParameter(
          "Remove the member even if too few live members would remain",
        ),
        keep_secret: booleanParameter(
          "Keep the cluster secret valid, although the removed member knows it",
        ),
      },
      answers: jsonAnswers(NODE_REMOVED_RESPONSE),
      handle: async ({ params: { id }, query }, { end }) => {
        requireMember(context);
        const { force, keep_secret: keepsSecret } = query;
        // Afterwards the member would not answer.
        const known = await stillKnown(id, keepsSecret);
        await removeMember(context, id, { force, keepsSecret, end });
        return respondWith(NODE_REMOVED_RESPONSE, {
          id,
          removed: true,
          still_known: known,
        });
      },
    }),
    ...secretRoutes(context),
    defineRoute({
      method: "POST",
      path: "/v1/nodes/:id/promote",
      access: "administer",
      summary: "Make a learner a voter",
      params: { id: MEMBER_ID_PARAMETER },
      answers: jsonAnswers(NODE_PROMOTED_RESPONSE),
      handle: ({ params }, { end }) => promote(context, params.id, end),
    }),
    defineRoute({
      method: "POST",
      path: "/v1/nodes/:id/key",
      access: "administer",
      summary: "Rotate a member's key",
      params: { id: MEMBER_ID_PARAMETER },
      answers: jsonAnswers(KEY_RENEWED_RESPONSE),
      handle: ({ params }, { end }) => renewKey(context, params.id, end),
    }),
    ...leadershipRoutes(context),
  ];
}

/** The routes for the secret that new nodes need to join. */
function secretRoutes(context: MembershipRouteContext): Route[] {
  const tell = (): RouteResponse =>
    respondWith(SECRET_RESPONSE, { secret: context.secret() });
  return [
    defineRoute({
      method: "GET",
      path: "/v1/secret",
      isSecret: true,
      access: "administer",
      summary: "The secret that lets new nodes into the cluster",
      answers: jsonAnswers(SECRET_RESPONSE),
      handle: () => {
        requireMember(context);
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
        requireMember(context);
        await context.changeSecret(end);
        return tell();
      },
    }),
  ];
}

function leadershipRoutes(context: MembershipRouteContext): Route[] {
  return [
    defineRoute({
      method: "POST",
      path: "/v1/transfer",
      access: "operate",
      summary: "Hand leadership over",
      body: jsonBody(TRANSFER_BODY),
      answers: jsonAnswers(NEW_LEADER_RESPONSE),
      handle: ({ body }, { end }) => transfer(context, body.target ?? 0, end),
    }),
    defineRoute({
      method: "POST",
      path: "/v1/election",
      access: "operate",
      summary: "Start an election on this node",
      body: EMPTY_BODY,
      answers: jsonAnswers(NEW_LEADER_RESPONSE),
      handle: () => election(context),
    }),
    defineRoute({
      method: "POST",
      path: "/v1/snapshot",
      access: "operate",
      summary: "Take a snapshot now",
      body: EMPTY_BODY,
      answers: jsonAnswers(SNAPSHOT_RESPONSE, [202]),
      handle: () => snapshot(context),
    }),
  ];
}

/** Asks a node that is no member yet for its incarnation and key. */
export async function identityOfNewcomer(
  context: Pick<NodeContext, "identityAt">,
  id: number,
  address: string,
): ReturnType<NodeContext["identityAt"]> {
  const objection = addressObjection(address);
  if (objection !== null) throw new Problem("bad_request", objection);
  try {
    const { incarnation, key } = await context.identityAt(id, address);
    return { incarnation, key };
  } catch (error) {
    throw new Problem(
      "conflict",
      `No node ${id} answers at ${address}: ${
        messageOf(error)
      }; start pgraft serve there first`,
    );
  }
}

async function add(
  context: MembershipRouteContext,
  body: v.InferOutput<typeof ADD_BODY>,
  end: CallDeadline,
): Promise<RouteResponse> {
  await runOnLeader(context, {
    kind: "add",
    id: body.id,
    ...await identityOfNewcomer(context, body.id, body.raft_address),
    address: body.raft_address,
    role: body.role,
    expectedIndex: body.expected_configuration_index ?? null,
  }, end);
  return respondWith(NODE_ADDED_RESPONSE, { id: body.id, added: true }, 201);
}

/** Asks the members which secrets they share with one that is about to be removed. */
export async function findStillKnown(
  context: NodeContext,
  id: number,
  keepsSecret: boolean,
): Promise<StillKnownJson[]> {
  const salt = crypto.randomUUID();
  const { answers, missing } = await askEachMember(
    clusterToJson(context).members,
    (member) => context.askMember(member, "secret_digests", { salt }),
  );
  return listStillKnown({
    removed: answers.find(({ member_id }) => member_id === id)?.answer ?? null,
    staying: answers.filter(({ member_id }) => member_id !== id),
    silent: missing.filter(({ member_id }) => member_id !== id).map((
      { member },
    ) => member),
    hasDatabase: context.machine.cluster().systemId !== null,
    keepsSecret,
  });
}

/** How a member is removed. */
interface RemoveMemberOptions {
  /** Remove the member even if too few live members would remain. */
  readonly force: boolean;
  /** Keep the cluster secret valid, although the removed member knows it. */
  readonly keepsSecret: boolean;
  /** The deadline for starting the removal. */
  readonly end: CallDeadline;
}

/**
 * Removes a member permanently and invalidates its credentials.
 *
 * @param context This node.
 * @param id The member.
 * @param options The options of the removal.
 */
export async function removeMember(
  context: Pick<NodeContext, "ha" | "order" | "withoutNewcomers">,
  id: number,
  { force, keepsSecret, end }: RemoveMemberOptions,
): Promise<void> {
  const ha = context.ha();
  // Remove the member from the sync rule and drop its walsender and slot before it leaves Raft (R18).
  if (ha && !force) await removeFromSyncRules(withRequestDeadline(ha, end), id);
  const remove = (): Promise<void> =>
    context.order({ kind: "remove", id, force }, end);
  await (keepsSecret ? remove() : context.withoutNewcomers(remove, end));
}

async function promote(
  context: MembershipRouteContext,
  id: number,
  end: CallDeadline,
): Promise<RouteResponse> {
  await runOnLeader(context, { kind: "promote", id }, end);
  return respondWith(NODE_PROMOTED_RESPONSE, { id, promoted: true });
}

async function renewKey(
  context: MembershipRouteContext,
  id: number,
  end: CallDeadline,
): Promise<RouteResponse> {
  requireMember(context);
  await context.renewKey(id, end);
  return respondWith(KEY_RENEWED_RESPONSE, { id, renewed: true });
}

async function transfer(
  context: MembershipRouteContext,
  target: number,
  end: CallDeadline,
): Promise<RouteResponse> {
  requireJoined(context);
  const { term } = context.raft.leadership();
  await runOnLeader(context, { kind: "transfer", target }, end);
  // A follower still reports the former leader for a moment after the transfer.
  return await waitForNewLeader(
    context,
    (leader) => target === 0 ? leader.term > term : leader.id === target,
  );
}

async function election(
  context: MembershipRouteContext,
): Promise<RouteResponse> {
  requireMember(context);
  context.raft.forceElection();
  return await waitForNewLeader(context, ({ id }) => id === context.id);
}

function snapshot(context: MembershipRouteContext): RouteResponse {
  requireJoined(context);
  context.raft.takeSnapshot();
  return respondWith(SNAPSHOT_RESPONSE, { started: true }, 202);
}

function runOnLeader(
  context: MembershipRouteContext,
  value: LeaderOperation,
  end: CallDeadline,
): Promise<void> {
  requireMember(context);
  return context.order(value, end);
}

/**
 * Responds once this node sees the expected leader.
 *
 * @param context The node.
 * @param isExpected Whether a leader is the expected one.
 * @throws {Problem} If the expected leader is not seen in time.
 */
export async function waitForNewLeader(
  { raft }: Pick<MembershipRouteContext, "raft">,
  isExpected: (leader: { id: number; term: number }) => boolean,
): Promise<RouteResponse> {
  const holds = (): boolean => {
    const { leaderId: id, term } = raft.leadership();
    return id !== 0 && isExpected({ id, term });
  };
  await waitForChange((listener) => raft.onChange(listener), holds, {
    clock: systemClock(),
    timeoutMs: ELECTION_WAIT_MS,
  });
  const { leaderId, term } = raft.leadership();
  if (holds()) {
    return respondWith(NEW_LEADER_RESPONSE, { leader_id: leaderId, term });
  }
  throw new Problem(
    "outcome_unknown",
    "The requested leader was not seen in time; check /v1/cluster",
  );
}

const CREATE_BODY = v.strictObject({
  expires_in_ms: v.optional(
    v.pipe(v.number(), v.integer(), v.minValue(1), v.maxValue(MAX_LIFETIME_MS)),
    JOIN_TOKEN_LIFETIME_MS,
  ),
});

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
