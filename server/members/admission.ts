/**
 * Redeems a join token: checks the new node, reserves its ID, and returns the secrets that it needs. This does not
 * change the membership. The node requests that itself when it starts, and authenticates with the cluster secret.
 *
 * @module
 */
import * as v from "valibot";
import { didYouMean, findNearestWord, parseHostPort } from "../../base/mod.ts";
import { newestConfig } from "../../pg/cluster/mod.ts";
import { CLUSTER } from "../ha/state.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import { type CallDeadline, proposeLimitsFor } from "../platform/http/call_deadline.ts";
import { Problem, refuseIf } from "../platform/http/problem.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { logger } from "../platform/observe/logger.ts";
import { MEMBER_TABLE, namesIn } from "../platform/state/member_table.ts";
import { postgresCertificatesOf } from "../postgres/options.ts";
import { findResourceConflict } from "../postgres/tuning.ts";
import { locateJoiningNode } from "../status/failure_domains.ts";
import { checkIntroduction } from "./admission_checks.ts";
import { type Admission, ADMISSION_REQUEST, type AdmissionRequest } from "./admission_messages.ts";
import { decryptJoinMessage, encryptJoinMessage, joinTokenExpiryMs, joinTokenKey } from "./credentials/join_token.ts";
import { USED_JOIN_TOKENS, type UseJoinToken } from "./credentials/join_token_state.ts";
import { checkNameConstraints } from "../platform/tls/name_constraints.ts";
import { type LocalCa, readLocalCa } from "./credentials/node_certificate.ts";
import type { Members } from "./members.ts";
import { checkReplaceable } from "./replacement.ts";

const NEW_TOKEN_HINT = "To create a new token, run pgraft ctl token join on a node in the cluster";
const LOG = logger("audit");

/** Returns the CA that new nodes receive. Throws unless this node can issue and redeem join tokens. */
export async function requireLocalCa(node: LocalNode): Promise<LocalCa> {
  const ca = await readLocalCa(node.config);
  if (ca && node.schemes.api === "https") return ca;
  throw new Problem(
    "conflict",
    "Join tokens require the settings raft.tls_ca_key and api.tls_cert, which pgraft init configures. " +
      "Join with the cluster secret instead; pgraft ctl token secret show prints it",
  );
}

function invalidToken(): Problem {
  return new Problem(
    "forbidden",
    `The join token is invalid, or was revoked by a change of the cluster secret. ${NEW_TOKEN_HINT}`,
  );
}

/** Admits a node. Returns its {@linkcode Admission}, encrypted with the token. */
export async function admit(
  members: Members,
  tokenId: string,
  message: string,
  deadline: CallDeadline,
): Promise<string> {
  const { node } = members;

  // The route is public. A request that decrypts proves that its sender has the token.
  const secret = members.secret.accepted();
  const key = joinTokenKey(secret, tokenId);
  const request = decryptJoinMessage(key, message);
  if (!v.is(ADMISSION_REQUEST, request)) throw invalidToken();
  if (joinTokenExpiryMs(tokenId) <= Date.now()) {
    throw new Problem("forbidden", `The join token has expired. ${NEW_TOKEN_HINT}`);
  }

  node.requireMember();
  const ca = await requireLocalCa(node);
  // Rotating the secret revokes all tokens, but this node may not have applied a rotation yet. Check the current
  // secret, so that a revoked token does not use up a node ID.
  const currentSecret = await node.verifyCredential(() => members.secret.accepted());
  if (currentSecret !== secret) throw invalidToken();

  // Run all checks before the token is used, so that the operator can fix a mistake and try again.
  const replaces = await findReplaced(members, request);
  checkNewNode(node, request, ca, replaces?.id);
  requireReadyCluster(node);
  const place = locateJoiningNode(members.ha, replaces?.id, request.place);
  const warning = checkMachine(node, request);

  const { attempt, raftAddress } = request;
  const name = request.name ?? request.preferredName;
  const nodeId = await useToken(node, { tokenId, attempt, replaces, name }, deadline);
  // The secret may have been rotated during that commit.
  if (members.secret.accepted() !== secret) throw invalidToken();

  LOG.info("join_token_used", "Join token was used", { new_node: nodeId, address: raftAddress });

  const { postgresql, raft } = node.config;
  const admission: Admission = {
    attempt,
    nodeId,
    name: isNameFree(node, nodeId, request.preferredName) ? request.preferredName : undefined,
    clusterName: node.clusterName,
    peers: node.raft.status().members.filter(({ id }) => id !== nodeId).map(({ address }) => address),
    superuser: postgresql.superuser,
    place,
    secret,
    caCertificates: ca.trusted,
    caKey: ca.key,
    warning,
    tlsNames: [...raft.tlsNames],
    postgresTls: inheritedPostgresTls(node.config),
  };
  return encryptJoinMessage(key, admission);
}

/** Whether no member has a name, and no node that has yet to start has asked for it before node `nodeId`. */
function isNameFree(node: LocalNode, nodeId: number, name: string | undefined): boolean {
  if (node.members().some((member) => member.name === name)) return false;
  const pending = node.state(USED_JOIN_TOKENS).filter((used) => !node.state(MEMBER_TABLE).has(used.nodeId));
  return pending.find((used) => used.name === name)?.nodeId === nodeId;
}

/** The TLS setup that a new node's PostgreSQL must copy. Undefined leaves it at the default, pgraft's certificate. */
function inheritedPostgresTls({ postgresql, raft }: NodeConfig): Admission["postgresTls"] {
  // A witness knows the setup only if it was given the paths when it joined.
  const isKnown = postgresql.managed || postgresql.tlsCert !== null;
  const usesClusterCa = postgresql.tlsCa === raft.tlsCa;
  if (!isKnown || usesClusterCa) return undefined;
  return postgresCertificatesOf(postgresql);
}

/** Finds the current or former member that a new node is to replace. It stays a member until that node starts. */
async function findReplaced(
  members: Members,
  { name = "", replacesAs }: AdmissionRequest,
): Promise<UseJoinToken["replaces"]> {
  if (replacesAs === undefined) return null;
  const { node } = members;
  // Several removed members may have had the name, in different failure domains. Prefer the newest.
  const newestFirst = [...node.state(MEMBER_TABLE).values()].reverse();
  const known = [...node.members(), ...newestFirst];
  const replaced = known.find((candidate) => candidate.name === name);
  if (!replaced) {
    const names = node.members().map((candidate) => candidate.name);
    const suggestion = didYouMean(findNearestWord(name, known.map((candidate) => candidate.name)));
    throw new Problem(
      "not_found",
      `Cannot replace ${name}: no such node. The nodes are ${names.join(", ")}${suggestion}`,
    );
  }

  const { id, kind } = replaced;
  const member = node.status().members.find((candidate) => candidate.id === id);
  refuseIf(await checkReplaceable(members.ha, id));
  // A node that has already left Raft passes on only its ID. No incarnation remains to be removed.
  if (!member) return { id, incarnation: null };
  if (node.isReachable(member)) {
    throw new Problem(
      "conflict",
      `${node.nameOf(id)} is running at ${member.address}. Stop it first, or omit --replace`,
    );
  }
  // A member that has never registered has no known kind.
  const isKindKnown = node.state(MEMBER_TABLE).has(id);
  if (isKindKnown && kind !== replacesAs) {
    throw new Problem(
      "conflict",
      `${node.nameOf(id)} is a ${kind === "database" ? "database node" : "witness"}, so its replacement requires ` +
        `--postgresql-managed ${kind === "database"}`,
    );
  }
  return { id, incarnation: member.incarnation };
}

/** Throws if the new node conflicts with a member, or could not get a certificate for its names. */
function checkNewNode(
  { id, raft, machine }: LocalNode,
  request: AdmissionRequest,
  ca: LocalCa,
  replacedId?: number,
): void {
  const address = parseHostPort(request.raftAddress);
  const others = raft.status().members.filter((member) => member.id !== replacedId);
  const addressOwner = others.find((member) => member.address === request.raftAddress);
  if (addressOwner) {
    throw new Problem(
      "conflict",
      `Address ${addressOwner.address} is already used by ${namesIn(machine)(addressOwner.id)}. ` +
        "Specify a different --address, or replace that node with --replace",
    );
  }

  refuseIf(checkIntroduction(request, { id, machine, others }));

  const { tlsNames = [] } = request;
  refuseIf(checkNameConstraints(ca, address ? [address.host, ...tlsNames] : tlsNames));
}

/** Refuses a machine on which PostgreSQL can't run, and returns a warning for one that is merely small. */
function checkMachine(node: LocalNode, { machine }: AdmissionRequest): string | undefined {
  const shortfall = machine && findResourceConflict(machine, newestConfig(node.state(CLUSTER))?.parameters ?? {});
  if (!shortfall) return undefined;
  const text = `This host does not meet the requirements of the cluster configuration: ${shortfall.text}`;
  if (!shortfall.isFatal) {
    return `${text}. After starting the node, run pgraft ctl config tune to adjust the ` +
      "parameters";
  }
  throw new Problem(
    "conflict",
    `${text}. Fix this, or first run pgraft ctl config set ${shortfall.setting} on a node in the cluster. ` +
      "The join token remains valid",
  );
}

function requireReadyCluster({ kind, machine }: LocalNode): void {
  // A new node lacks the first user's password, so it must not be the one that creates the database.
  if (kind === "database" && machine.get(CLUSTER).systemId === null) {
    throw new Problem("busy", "The cluster's database has not been initialized yet");
  }
}

/** Marks the token as used, and returns the ID that is reserved for the node. */
async function useToken(
  node: LocalNode,
  use: Omit<UseJoinToken, "takenIds">,
  deadline: CallDeadline,
): Promise<number> {
  const { raft, machine } = node;
  // The member table also lists removed nodes, whose IDs are reused only by an explicit replacement.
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
        `The join token was already used by ${node.nameOf(result.nodeId)}. ${NEW_TOKEN_HINT}`,
      );
    case "full":
      throw new Problem(
        "conflict",
        "No unused node ID is available. Specify --replace with the name of a removed node",
      );
  }
}
