/**
 * The API handlers for membership, Raft leadership, the cluster secret and join tokens. Their contracts are in
 * schemas.ts.
 *
 * @module
 */
import { parseHostPort, present } from "../../base/mod.ts";
import type { JsonOf } from "../platform/http/contract.ts";
import { Problem } from "../platform/http/problem.ts";
import { bindRoutes, type Route } from "../platform/http/route.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { MEMBER_TABLE } from "../platform/state/member_table.ts";
import { admit, requireLocalCa } from "./admission.ts";
import { createJoinToken } from "./credentials/join_token.ts";
import { readApiPin } from "./credentials/node_certificate.ts";
import { isOperatorSupplied } from "./credentials/secret.ts";
import type { Members } from "./members.ts";
import { demoteToReplica, promoteToVoter } from "./replicas.ts";
import { MEMBERS_API, type NEW_LEADER_RESPONSE } from "./schemas.ts";

/** How long a requested election may take. */
const ELECTION_WAIT_MS = 5000;
/** The transfer target that lets Raft choose the next leader. */
const ANY_MEMBER = 0;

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
      return { id, removed: true, api, secret_invalidated: !isOperatorSupplied(members.secret.stored()) };
    },
    "GET /v1/secret": async () => {
      node.requireMember();
      return { secret: await members.secret.issue() };
    },
    "POST /v1/secret": async (_input, { deadline }) => {
      node.requireMember();
      await members.secret.rotate(deadline);
      return { secret: await members.secret.issue() };
    },
    "POST /v1/nodes/:id/promote": async ({ id }, { deadline }) => {
      return { id, promoted: await promoteToVoter(members, id, deadline) };
    },
    "POST /v1/nodes/:id/demote": async ({ id }, { deadline }) => {
      await demoteToReplica(members, id, deadline);
      return { id, demoted: true };
    },
    "POST /v1/transfer": async ({ body }, { deadline }) => {
      const target = body.target ?? ANY_MEMBER;
      node.requireJoined();
      const { term } = node.raft.leadership();
      await members.change({ kind: "transfer", target }, deadline);
      // A follower still reports the former leader for a moment after the transfer.
      return await waitForNewLeader(
        node,
        (leader) => target === ANY_MEMBER ? leader.term > term : leader.id === target,
      );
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
    "POST /v1/join-tokens": ({ body }) => issueJoinToken(members, body.expires_in_ms),
    "POST /v1/join": async (params, { deadline }) => ({
      message: await admit(members, params.token_id, params.message, deadline),
    }),
  });
}

/** Creates a join token that names this node's API address, and pins the public key of its certificate. */
async function issueJoinToken(members: Members, lifetimeMs: number): Promise<{ token: string; expires_at_ms: number }> {
  const { node } = members;
  await requireLocalCa(node);
  const pin = present(await readApiPin(node.config), "the API's certificate");
  // Catch up first, so that the token is not derived from a secret that has been rotated.
  await node.read(() => {});
  const secret = await members.secret.issue();
  const address = present(parseHostPort(node.apiAddress), "the API's address");
  const expiresAtMs = Date.now() + lifetimeMs;
  const token = createJoinToken({ secret, pin, address, expiresAtMs });
  return { token, expires_at_ms: expiresAtMs };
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
  const hasExpectedLeader = (): boolean => {
    const { leaderId: id, term } = raft.leadership();
    return id !== 0 && isExpected({ id, term });
  };
  await node.waitFor(hasExpectedLeader, ELECTION_WAIT_MS);
  const { leaderId, term } = raft.leadership();
  if (hasExpectedLeader()) return { leader_id: leaderId, term };
  throw new Problem("outcome_unknown", "Timed out waiting for the new Raft leader. Check /v1/cluster");
}
