/**
 * After each start, a member publishes what may have changed while it was down: its Raft address in the Raft
 * configuration, and its name, version and other addresses in the member table.
 *
 * @module
 */
import { isDeepStrictEqual } from "node:util";
import { messageOf, withTimeout } from "../../base/mod.ts";
import { CLUSTER } from "../ha/state.ts";
import { toPlace } from "../platform/config/place.ts";
import type { Environment } from "../platform/config/sources.ts";
import { NO_CALL_DEADLINE } from "../platform/http/call_deadline.ts";
import type { RunsAs } from "../platform/http/schemas.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { logger } from "../platform/observe/logger.ts";
import { LEVELS } from "../platform/state/level.ts";
import { MEMBER_TABLE, type MemberInfo } from "../platform/state/member_table.ts";
import { checkNameConflict } from "./admission_checks.ts";
import { otherInitialMembers } from "./bootstrapper.ts";
import type { Members } from "./members.ts";

/** The retry interval for publishing this node's member info. */
const PUBLISH_RETRY_MS = 500;

const LOG = logger("node");

/** Publishes this node's addresses, name and version, unless the cluster has them. */
export async function registerMember(members: Members): Promise<void> {
  const { node } = members;
  const { id, raft, signal } = node;
  while (!signal.aborted && node.stage === "running") {
    try {
      // The order matters: announcing needs a leader, and the read needs that leader to reach this node.
      await findMovedMembers(members);
      await announceAddress(members);
      // Catch up with the leader, so that the comparison sees the current entry.
      await raft.read(() => {});
      const registered = node.state(MEMBER_TABLE).get(id);
      const info = memberInfoOf(node, registered);
      if (!isDeepStrictEqual(registered, info)) await node.internal.propose(MEMBER_TABLE, info);
      return;
    } catch (error) {
      LOG.debug("Could not publish this node's member info yet", { reason: messageOf(error) });
      await waitBeforeRetry(node);
    }
  }
}

/** Waits for the retry interval, or less if Raft's state changes, as when a leader is elected. */
async function waitBeforeRetry({ raft, clock, signal }: LocalNode): Promise<void> {
  const { promise, resolve } = Promise.withResolvers<void>();
  const unsubscribe = raft.onChange(() => resolve());
  await withTimeout(promise, { clock, timeoutMs: PUBLISH_RETRY_MS, signal });
  unsubscribe();
}

/** Builds this node's entry for the member table. It has no undefined fields, so that it equals a stored one. */
function memberInfoOf(node: LocalNode, registered: MemberInfo | undefined): MemberInfo {
  const { id, incarnation, kind, version, apiAddress, place, config } = node;
  // A member keeps the site with which it joined. The site decides whether a witness votes, and an edit of its
  // configuration file must not change that (R46 in docs/internals/rules.md).
  const { site } = registered?.incarnation === incarnation ? registered : place;
  const recorded = node.state(CLUSTER).members.get(id) ?? place;
  const info: MemberInfo = {
    id,
    incarnation,
    name: nameToPublish(node),
    api: apiAddress,
    kind,
    version,
    ...toPlace({ ...recorded, zone: place.zone, site }),
    maxLevel: LEVELS.max,
    runs: runsAs(Deno.env.toObject()),
  };
  if (kind !== "database") return info;

  const { host } = config.postgresql.advertise;
  const { readWrite, readOnly } = config.router;
  return { ...info, router: { host, read_write: readWrite?.port ?? null, read_only: readOnly?.port ?? null } };
}

/** The configured name, unless another member has it. A member must keep serving, so it only warns. */
function nameToPublish(node: LocalNode): string {
  const table = node.state(MEMBER_TABLE);
  const others = node.otherMembers().map(({ id }) => table.get(id)).filter((info) => info !== undefined);
  const conflict = checkNameConflict(node.name, others);
  if (conflict === null) return node.name;
  LOG.warning("node_name_conflict", "Node name is already in use", {
    detail: conflict,
    listed_as: node.nameOf(node.id),
  });
  return node.nameOf(node.id);
}

/**
 * Looks for members at their addresses in `cluster.members`. If a quorum has moved, there is no leader to record
 * the new addresses. The setting may be outdated, so an address counts only if the same incarnation responds there.
 */
async function findMovedMembers(members: Members): Promise<void> {
  const { raft, peers } = members.node;
  if (raft.leadership().leaderId !== 0) return;
  await Promise.all(
    otherInitialMembers(members.node.config).map(async ({ id, address }) => {
      const member = peers.membership.memberOf(id);
      if (!member) return;
      const knownAddress = peers.movedTo(id) ?? member.address;
      if (address === knownAddress) return;
      try {
        const { incarnation } = await members.queryBootstrap({ id, address });
        if (incarnation !== member.incarnation) return;
        peers.learnMove(member, address);
        LOG.info("peer_address_changed", "Found a peer at a new address", { peer: id, address });
      } catch (error) {
        LOG.debug("A node is unreachable at its address in cluster.members", { peer: id, reason: messageOf(error) });
      }
    }),
  );
}

/** After an address change the leader cannot reach this node, so the node reports its new address. */
async function announceAddress(members: Members): Promise<void> {
  const { id, raft, peers } = members.node;
  const address = members.node.raftAddress;
  const self = raft.status().members.find((member) => member.id === id);
  if (!self || self.address === address) return;

  // A join request from an existing member only updates its address. If the leader has moved too, the Raft
  // configuration has its old address, so send the request directly to the new one.
  const newLeaderAddress = peers.movedTo(raft.leadership().leaderId);
  if (newLeaderAddress === null) await members.executeOnLeader(members.joinRequest(), NO_CALL_DEADLINE);
  else await members.requestJoin(newLeaderAddress);
  LOG.info("node_address_published", "Published this node's new address", { address });
}

/** Detects how the node is deployed. `PG_MAJOR` identifies pgraft's image; any other container counts as manual. */
function runsAs(env: Environment): RunsAs {
  if (env["NOTIFY_SOCKET"]) return "systemd";
  if (!env["PG_MAJOR"]) return "manual";
  return env["KUBERNETES_SERVICE_HOST"] ? "kubernetes" : "container";
}
