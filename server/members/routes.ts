import * as v from "valibot";
import { didYouMean, findNearestWord, parseHostPort, present } from "../../base/mod.ts";
import { newestConfig } from "../../pg/cluster/mod.ts";
import { placeNewcomer } from "../ha/availability/layout.ts";
import { postgresCertificatesOf } from "../ha/postgres/local_postgres.ts";
import { CLUSTER } from "../ha/state.ts";
import { findMisfit } from "../ha/postgres/tuning.ts";
import { type CallDeadline, proposeLimitsFor } from "../platform/http/call_deadline.ts";
import type { JsonOf } from "../platform/http/contract.ts";
import { Problem } from "../platform/http/problem.ts";
import { bindRoutes, type Route } from "../platform/http/route.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { logger } from "../platform/observe/logger.ts";
import { MEMBER_TABLE, namesIn } from "../platform/state/parts.ts";
import { limitObjection } from "./certificates.ts";
import {
  type Admission,
  ADMISSION_REQUEST,
  type AdmissionRequest,
  createJoinToken,
  decryptJoinMessage,
  encryptJoinMessage,
  joinTokenExpiryMs,
  joinTokenKey,
  newcomerObjection,
  USED_JOIN_TOKENS,
  type UseJoinToken,
} from "./join_token.ts";
import type { Members } from "./members.ts";
import { MEMBERS_API, type NEW_LEADER_RESPONSE } from "./schemas.ts";
import { isOperatorSupplied, type LocalAuthority, readApiPin, readAuthority } from "./secret.ts";

/** How long a requested election may take. */
const ELECTION_WAIT_MS = 5000;
const NEW_TOKEN = "run pgraft ctl join-token on a member";
const LOG = logger("audit");

/** The routes that change members and leadership. */
export function membershipRoutes(members: Members): Route[] {
  const { node } = members;
  return bindRoutes(MEMBERS_API, {
    "POST /v1/nodes": async ({ body }, { deadline }) => {
      await members.add({
        id: body.id,
        address: body.raft_address,
        role: body.role,
        expectedIndex: body.expected_configuration_index ?? null,
      }, deadline);
      return { id: body.id, added: true };
    },
    "DELETE /v1/nodes/:id": async ({ id, force }, { deadline }) => {
      node.requireMember();
      await members.remove(id, deadline, { force });
      const api = node.state(MEMBER_TABLE).get(id)?.api ?? null;
      return { id, removed: true, api, secret_invalidated: !isOperatorSupplied(members.storedSecret()) };
    },
    "GET /v1/secret": async () => {
      node.requireMember();
      return { secret: await members.issueSecret() };
    },
    "POST /v1/secret": async (_input, { deadline }) => {
      node.requireMember();
      await members.rotateSecret(deadline);
      return { secret: await members.issueSecret() };
    },
    "POST /v1/nodes/:id/promote": async ({ id }, { deadline }) => {
      await members.change({ kind: "promote", id }, deadline);
      return { id, promoted: true };
    },
    "POST /v1/transfer": async ({ body: { target = 0 } }, { deadline }) => {
      node.requireJoined();
      const { term } = node.raft.leadership();
      await members.change({ kind: "transfer", target }, deadline);
      // A follower still reports the former leader for a moment after the transfer.
      return await waitForNewLeader(node, (leader) => target === 0 ? leader.term > term : leader.id === target);
    },
    "POST /v1/election": async () => {
      node.requireMember();
      node.raft.forceElection();
      return await waitForNewLeader(node, ({ id }) => id === node.id);
    },
    "POST /v1/snapshot": () => {
      node.requireJoined();
      node.raft.takeSnapshot();
      return { started: true };
    },
    "POST /v1/join-tokens": async ({ body: { expires_in_ms: lifetimeMs } }) => {
      await requireAuthority(node);
      const pin = present(await readApiPin(node.config), "the API's certificate");
      await node.read(() => {});
      const secret = await members.issueSecret();
      const address = present(parseHostPort(node.apiAddress), "the API's address");
      const expiresAtMs = Date.now() + lifetimeMs;
      const token = createJoinToken({ secret, pin, address, expiresAtMs });
      return { token, expires_at_ms: expiresAtMs };
    },
    "POST /v1/join": async ({ token_id: tokenId, message }, { deadline }) => ({
      message: await admit(members, tokenId, message, deadline),
    }),
  });
}

/**
 * Resolves once this node sees the expected leader.
 *
 * @throws {Problem} If the expected leader is not seen in time.
 */
export async function waitForNewLeader(
  node: LocalNode,
  isExpected: (leader: { id: number; term: number }) => boolean,
): Promise<JsonOf<typeof NEW_LEADER_RESPONSE>> {
  const { raft } = node;
  const holds = (): boolean => {
    const { leaderId: id, term } = raft.leadership();
    return id !== 0 && isExpected({ id, term });
  };
  await node.waitFor(holds, ELECTION_WAIT_MS);
  const { leaderId, term } = raft.leadership();
  if (holds()) return { leader_id: leaderId, term };
  throw new Problem("outcome_unknown", "The requested leader was not seen in time; check /v1/cluster");
}

async function requireAuthority(node: LocalNode): Promise<LocalAuthority> {
  const authority = await readAuthority(node.config);
  if (authority && node.schemes.api === "https") return authority;
  throw new Problem(
    "conflict",
    "Join tokens need tls_ca_key in [raft] and tls_cert in [api], as pgraft init writes them: join with pgraft ctl secret show instead",
  );
}

function invalidToken(): Problem {
  return new Problem("forbidden", `The join token is wrong, or a new cluster secret has revoked it: ${NEW_TOKEN}`);
}

/** Returns the new node's ID and secrets, encrypted with the token. */
async function admit(
  members: Members,
  tokenId: string,
  message: string,
  deadline: CallDeadline,
): Promise<string> {
  const { node } = members;
  const secret = members.secret();
  const key = joinTokenKey(secret, tokenId);
  const request = decryptJoinMessage(key, message);
  if (!v.is(ADMISSION_REQUEST, request)) throw invalidToken();
  if (joinTokenExpiryMs(tokenId) <= Date.now()) {
    throw new Problem("forbidden", `The join token has expired: ${NEW_TOKEN}`);
  }
  node.requireMember();
  const authority = await requireAuthority(node);
  // This node may have been behind a change of the secret, and a revoked token must not use up an ID.
  if (await node.vouch(() => members.secret()) !== secret) throw invalidToken();
  const replaces = await findReplaced(members, request);
  refuseNewcomer(node, request, authority, replaces?.id);
  requireReadyCluster(node);
  const place = placeNewcomer(members.ha, replaces?.id, request.place);
  const warning = checkMachine(node, request);
  const { attempt, raftAddress } = request;
  const nodeId = await useToken(node, { tokenId, attempt, replaces }, deadline);
  if (members.secret() !== secret) throw invalidToken();
  LOG.info("A join token was used", { newNode: nodeId, address: raftAddress });
  const { postgresql, raft } = node.config;
  // A witness has the paths that it was given when it joined.
  const knowsPostgresTls = postgresql.managed || postgresql.tlsCert !== null;
  const differsFromDefault = knowsPostgresTls && postgresql.tlsCa !== raft.tlsCa;
  const admission: Admission = {
    attempt,
    nodeId,
    clusterName: node.clusterName,
    peers: node.raft.status().members.filter(({ id }) => id !== nodeId).map(({ address }) => address),
    superuser: postgresql.superuser,
    place,
    secret,
    caCertificates: authority.trusted,
    caKey: authority.key,
    warning,
    tlsNames: [...raft.tlsNames],
    postgresTls: differsFromDefault ? postgresCertificatesOf(postgresql) : undefined,
  };
  return encryptJoinMessage(key, admission);
}

/** Finds the present or former member that a new node asks to replace. It keeps its place until that node starts. */
async function findReplaced(
  members: Members,
  { name = "", replacesAs }: AdmissionRequest,
): Promise<UseJoinToken["replaces"]> {
  if (replacesAs === undefined) return null;
  const { node } = members;
  // Several removed members may have had the name, each with a place of its own. The newest is meant.
  const known = [...node.members(), ...[...node.state(MEMBER_TABLE).values()].reverse()];
  const found = known.find((one) => one.name === name);
  if (!found) {
    const names = node.members().map((one) => one.name);
    const meant = didYouMean(findNearestWord(name, known.map((one) => one.name)));
    throw new Problem("not_found", `There is no ${name} to replace among ${names.join(", ")}${meant}`);
  }
  const { id, kind } = found;
  const member = node.status().members.find((one) => one.id === id);
  const refuse = (why: string): never => {
    throw new Problem("conflict", why);
  };
  const objection = await members.replacementObjection(id);
  if (objection !== null) refuse(objection);
  if (!member) return { id, incarnation: null };
  if (node.isReachable(member)) {
    refuse(`${node.nameOf(id)} is running at ${member.address}: stop it first, or leave --replace out`);
  }
  // A member that has never registered has no known kind.
  if (kind !== replacesAs && node.state(MEMBER_TABLE).has(id)) {
    refuse(`${node.nameOf(id)} is a ${kind} node, so its replacement needs --postgresql-managed ${kind === "data"}`);
  }
  return { id, incarnation: member.incarnation };
}

function refuseNewcomer(
  { id, raft, machine }: LocalNode,
  request: AdmissionRequest,
  authority: LocalAuthority,
  replacedId?: number,
): void {
  const address = parseHostPort(request.raftAddress);
  const others = raft.status().members.filter((one) => one.id !== replacedId);
  const twin = others.find((one) => one.address === request.raftAddress);
  const objection = twin
    ? `${namesIn(machine)(twin.id)} has the address ${twin.address} already: ` +
      "give another --address, or --replace with its name"
    : newcomerObjection(request, { id, machine, others }) ??
      limitObjection(authority, [...address ? [address.host] : [], ...request.tlsNames ?? []]);
  if (objection !== null) throw new Problem("conflict", objection);
}

/** Refuses a machine on which PostgreSQL can't run, and returns a warning for one that is merely small. */
function checkMachine(node: LocalNode, { machine }: AdmissionRequest): string | undefined {
  const misfit = machine && findMisfit(machine, newestConfig(node.state(CLUSTER))?.parameters ?? {});
  if (!misfit) return undefined;
  const text = `This machine has less than the cluster is set up for: ${misfit.text}`;
  if (!misfit.isFatal) return `${text}. Once the node runs, pgraft ctl tune sizes the cluster to it`;
  throw new Problem(
    "conflict",
    `${text}. Mend that, or first run on a member: pgraft ctl config set ${misfit.setting}. The token stays valid`,
  );
}

function requireReadyCluster({ kind, machine }: LocalNode): void {
  // A new node lacks the first user's password, so it must not be the one that creates the database.
  if (kind === "data" && machine.get(CLUSTER).systemId === null) {
    throw new Problem("busy", "The cluster has no database yet");
  }
}

async function useToken(
  node: LocalNode,
  use: Omit<UseJoinToken, "takenIds">,
  deadline: CallDeadline,
): Promise<number> {
  const { raft, machine } = node;
  const takenIds = [...raft.status().members, ...machine.get(MEMBER_TABLE).values()].map(({ id }) => id);
  const result = await node.proposer.propose(
    USED_JOIN_TOKENS,
    { ...use, takenIds },
    proposeLimitsFor(deadline),
  );
  switch (result.kind) {
    case "admitted":
      return result.nodeId;
    case "used":
      throw new Problem(
        "forbidden",
        `The join token was already used, for ${node.nameOf(result.nodeId)}: ${NEW_TOKEN}`,
      );
    case "full":
      throw new Problem(
        "conflict",
        "Every node ID has been used: give --replace with the name of a removed node",
      );
  }
}
