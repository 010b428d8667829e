import * as v from "valibot";
import { didYouMean, findNearestWord, parseHostPort } from "../../base/mod.ts";
import { newestConfig } from "../../pg/cluster/mod.ts";
import { placeNewcomer } from "../ha/availability/layout.ts";
import { postgresCertificatesOf } from "../ha/postgres/options.ts";
import { findMisfit } from "../ha/postgres/tuning.ts";
import { CLUSTER } from "../ha/state.ts";
import { type CallDeadline, proposeLimitsFor } from "../platform/http/call_deadline.ts";
import { Problem } from "../platform/http/problem.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { logger } from "../platform/observe/logger.ts";
import { MEMBER_TABLE, namesIn } from "../platform/state/parts.ts";
import { newcomerObjection } from "./admission_checks.ts";
import { type Admission, ADMISSION_REQUEST, type AdmissionRequest } from "./admission_messages.ts";
import { limitObjection } from "./certificates.ts";
import { USED_JOIN_TOKENS, type UseJoinToken } from "./credentials/join_token_state.ts";
import { type LocalAuthority, readAuthority } from "./credentials/node_certificate.ts";
import { decryptJoinMessage, encryptJoinMessage, joinTokenExpiryMs, joinTokenKey } from "./join_token.ts";
import type { Members } from "./members.ts";

const NEW_TOKEN = "run pgraft ctl join-token on a member";
const LOG = logger("audit");

export async function requireAuthority(node: LocalNode): Promise<LocalAuthority> {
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
export async function admit(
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
