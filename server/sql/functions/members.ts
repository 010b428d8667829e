import { formatHostPort, type HostPort, parseHostPort } from "../../../base/mod.ts";
import { clusterToJson } from "../../health/status.ts";
import type { BootstrapPeer } from "../../members/bootstrap.ts";
import { MEMBER_ID_RANGE } from "../../platform/config/sections/value_types.ts";
import { uptimeSeconds } from "./cluster.ts";
import type { BridgeContext, BridgeOperation } from "./context.ts";
import { type BridgeArgument, requireNumberArgument, requireTextArgument, SqlProblem } from "../statement.ts";

const PORT_RANGE = { min: 1, max: 65_535 };
const OTHER_COMMAND = 6;
/** The timeout of the probe read in `endpoint_health`. */
const TRY_TIMEOUT_MS = 2000;

/** The values of `command_type` in the queue status. */
const COMMAND_TYPES: ReadonlyMap<string, number> = new Map([
  ["pgraft_add_node", 1],
  ["pgraft_remove_node", 2],
  ["pgraft_append_log", 3],
  ["pgraft_log_append", 3],
  ["pgraft_kv_put", 4],
  ["pgraft_kv_delete", 5],
]);

function requireOwn(context: BridgeContext, args: readonly BridgeArgument[]): void {
  const { node } = context;
  const id = requireNumberArgument(args, 0, "node_id", MEMBER_ID_RANGE);
  const given = addressAt(args, 1, 2);
  if (id === node.id && isAddressOf(context, { id, address: node.raftAddress }, given)) return;
  throw new SqlProblem(
    "55000",
    `This is node ${node.id} at ${node.raftAddress}, not node ${id} at ${formatHostPort(given)}`,
    "A node's id and address are set in its pgraft.conf; restart pgraft serve after a change.",
  );
}

/** The earlier extension named a node by Raft's port or by PostgreSQL's. */
function isAddressOf({ ha }: BridgeContext, { id, address }: BootstrapPeer, given: HostPort): boolean {
  return [parseHostPort(address), ha.state().members.get(id)].some((own) => own && isSameAddress(own, given));
}

function isSameAddress(a: HostPort, b: HostPort): boolean {
  const [one, other] = [a, b].map(({ host }) => host === "localhost" ? "127.0.0.1" : host);
  return a.port === b.port && one === other;
}

function addressAt(args: readonly BridgeArgument[], hostAt: number, portAt: number): HostPort {
  const host = requireTextArgument(args, hostAt, "address").trim();
  if (host === "") throw new SqlProblem("22023", "invalid address: it is empty");
  return { host, port: requireNumberArgument(args, portAt, "port", PORT_RANGE) };
}

function peerAt(args: readonly BridgeArgument[]): HostPort {
  const peer = requireTextArgument(args, 0, "peer").trim();
  const at = parseHostPort(peer);
  if (at) return at;
  throw new SqlProblem("22023", `invalid address: "${peer}" is no host:port`);
}

/** @throws {SqlProblem} If a member has only one of the two, the ID or the address. */
async function isMemberAt(context: BridgeContext, id: number, at: HostPort): Promise<boolean> {
  const { node } = context;
  const { members } = await node.read(() => node.status());
  const same = members.find((member) => member.id === id) ?? members.find((member) => isAddressOf(context, member, at));
  if (!same) return false;
  if (same.id === id && isAddressOf(context, same, at)) return true;
  throw new SqlProblem("42710", `Node ${same.id} at ${same.address} is a member already`);
}

function unreachable(why: string): SqlProblem {
  return new SqlProblem(
    "08001",
    why,
    "Start pgraft serve there first, with join naming a member of this cluster; the node then joins automatically.",
  );
}

export const MEMBER_OPERATIONS: Readonly<Record<string, BridgeOperation>> = {
  pgraft_init: (context, args) => {
    if (args.length > 0) requireOwn(context, args);
    context.node.requireMember();
    return true;
  },
  pgraft_start: ({ node }) => {
    node.requireMember();
    return true;
  },
  pgraft_stop: (context) => {
    context.stopNode();
    return true;
  },
  pgraft_add_node: async (context, args, end) => {
    context.node.requireMember();
    const isShort = args.length === 2;
    const id = requireNumberArgument(args, isShort ? 1 : 0, "node_id", MEMBER_ID_RANGE);
    const at = isShort ? peerAt(args) : addressAt(args, 1, 2);
    if (await isMemberAt(context, id, at)) return true;
    try {
      await context.members.add({ id, address: formatHostPort(at) }, end, unreachable);
    } catch (error) {
      // The node may have joined by itself meanwhile. Without a leader, the first error says what may have happened.
      if (!await isMemberAt(context, id, at).catch(() => false)) throw error;
    }
    return true;
  },
  pgraft_remove_node: async (context, args, end) => {
    context.node.requireMember();
    const id = requireNumberArgument(args, 0, "node_id", MEMBER_ID_RANGE);
    await context.members.remove(id, end);
    return true;
  },
  pgraft_get_queue_status: ({ pending }) =>
    [...pending].map((change, i) => {
      const type = COMMAND_TYPES.get(change.operation) ?? OTHER_COMMAND;
      const values = change.arguments;
      const isMember = type <= 2;
      const id = isMember ? values.find((one) => typeof one === "number") : null;
      return {
        cmd_position: i + 1,
        command_type: type,
        node_id: id ?? null,
        address: isMember ? values.find((one) => typeof one === "string") ?? null : null,
        port: isMember && values.length === 3 ? values[2] : null,
        log_data: isMember || type === OTHER_COMMAND ? null : values.map(String).join(", "),
      };
    }),
};

function url(scheme: string, address: string): string {
  return address === "" ? "" : `${scheme}://${address}`;
}

export const MEMBER_VIEWS: Readonly<Record<string, BridgeOperation>> = {
  cluster_overview: ({ ha }) => {
    const { leader_id, primary, sync, members } = clusterToJson(ha);
    return members.map((member) => ({
      node_id: member.id,
      name: member.name,
      kind: member.kind,
      role: member.role,
      state: member.state,
      raft: member.raft,
      is_leader: member.id === leader_id,
      is_primary: member.id === primary?.id,
      host: member.host ?? null,
      port: member.port ?? null,
      timeline: member.timeline ?? null,
      lsn: member.lsn ?? null,
      lag_bytes: member.lag_bytes ?? null,
      sync: sync?.standbys.includes(member.id) ?? false,
      last_contact_ms: member.last_contact_ms,
      trouble: member.trouble ?? null,
    }));
  },
  member_list: ({ node }) => {
    const { members, leaderId } = node.status();
    return members.map((member) => ({
      memberID: String(member.id),
      peerURLs: url(node.schemes.peers, member.address),
      clientURLs: url(node.schemes.api, node.describe(member).api),
      status: member.id === leaderId ? "leader" : node.isReachable(member) ? "follower" : "unavailable",
    }));
  },
  member_details: ({ node }) => {
    const { members, leaderId } = node.status();
    return members.map((member) => ({
      ID: String(member.id),
      Name: node.nameOf(member.id),
      PeerURLs: url(node.schemes.peers, member.address),
      ClientURLs: url(node.schemes.api, node.describe(member).api),
      IsLeader: member.id === leaderId,
      IsLearner: member.role === "learner",
    }));
  },
  cluster_health: ({ node }) => {
    const { members, leaderId } = node.status();
    return members.map((member) => ({
      member: node.nameOf(member.id),
      isLeader: member.id === leaderId,
      isLearner: member.role === "learner",
      health: node.isReachable(member),
    }));
  },
  cluster_info: ({ node }) => {
    const raft = node.status();
    return [{
      clusterID: node.clusterNumber,
      memberCount: raft.members.length,
      leader: raft.leaderId,
      raftTerm: raft.term,
      raftIndex: raft.commitIndex,
      raftAppliedIndex: raft.appliedIndex,
    }];
  },
  endpoint_status: (context) => {
    const { node } = context;
    const raft = node.status();
    return [{
      endpoint: node.apiAddress,
      isLeader: raft.leaderId === node.id,
      raftTerm: raft.term,
      raftIndex: raft.commitIndex,
      raftAppliedIndex: raft.appliedIndex,
      dbSize: raft.logSizeBytes,
      leader: raft.leaderId,
      leaderIndex: raft.commitIndex,
      uptime: uptimeSeconds(context),
    }];
  },
  endpoint_health: async ({ node }) => {
    const startedAtMs = node.clock.nowMs();
    let health = true;
    try {
      node.status();
      await node.raft.read(() => {}, { timeoutMs: TRY_TIMEOUT_MS });
    } catch {
      health = false;
    }
    const took = `${(node.clock.nowMs() - startedAtMs).toFixed(3)}ms`;
    return [{ endpoint: node.apiAddress, health, took }];
  },
  auth_status: ({ node }) => [{ enabled: node.config.api.tokenFile !== null, revision: 0 }],
  alarm_list: ({ node }) => node.isDiskFull ? [{ alarm: "NOSPACE", memberID: String(node.id) }] : [],
};
