/**
 * Looks up the member that a command acts on, by its ID or its role.
 *
 * @module
 */
import type { HostPort } from "../../base/mod.ts";
import type { ClusterJson, MemberJson } from "../../server/status/schemas.ts";
import { CommandFailure, commandFailure, EXIT, usageFailure } from "../framework/failure.ts";
import { valueOption, type Values } from "../framework/options.ts";
import { choiceType } from "../framework/value_types.ts";
import { NODE_TYPE, resolveNodeNames } from "./node_names.ts";
import type { CtlSession } from "./session.ts";

type MemberRole = "primary" | "standby" | "any";

interface MemberAddress extends HostPort {
  readonly id: number;
}

/** The value of `--role`. */
export const ROLE_TYPE = choiceType<MemberRole>("ROLE", ["primary", "standby", "any"]);

/** The options that choose one member. */
export const MEMBER_OPTIONS = {
  role: valueOption(ROLE_TYPE, `${ROLE_TYPE.allowed}; by default the primary`, { short: "r" }),
  node: valueOption(NODE_TYPE, "The node's ID or name", { short: "m" }),
};

/** Fetches the cluster's state, and throws without a quorum: the node might name a primary that was replaced. */
export async function fetchCurrentCluster({ client }: CtlSession): Promise<ClusterJson> {
  const cluster = await client.cluster();
  const knowsLeader = cluster.leader_id !== 0;
  if (cluster.has_quorum && knowsLeader) return cluster;
  throw new CommandFailure(
    "The contacted node has no Raft leader, so its information may be out of date",
    EXIT.noLeader,
    [
      "Run pgraft ctl status to see the state of each node",
    ],
  );
}

/** Whether clients that want `role` may connect to a member now. */
export function servesAs(member: MemberJson, role: MemberRole): boolean {
  // A promoted member counts only once it is open, which means that clients can log in.
  const isWritable = isPrimary(member) && member.open === true;
  const isReadable = member.state === "streaming" && !member.maintenance && !member.tags.noloadbalance;
  if (role === "primary") return isWritable;
  if (role === "standby") return isReadable;
  return isReadable || isWritable;
}

/** Finds the address of the PostgreSQL server that {@linkcode MEMBER_OPTIONS} select. */
export async function chooseMember(
  session: CtlSession,
  options: Values<typeof MEMBER_OPTIONS>,
): Promise<MemberAddress> {
  const { role, node: memberId } = await resolveNodeNames(session.client, options);
  if (role !== null && memberId !== null) throw usageFailure("--role cannot be combined with --node");

  if (memberId !== null) {
    // Unlike its role, a member's address can be trusted without a quorum.
    const { members } = await session.client.cluster();
    return requireAddress(
      members.find(({ id }) => id === memberId),
      `Node ${memberId} is not a database node of this cluster`,
    );
  }

  const wantedRole = role ?? "primary";
  const { members } = await fetchCurrentCluster(session);
  const member = members.find((candidate) => servesAs(candidate, wantedRole));
  return requireAddress(member, `No node with role "${wantedRole}" is available`);
}

function requireAddress(member: MemberJson | undefined, failureMessage: string): MemberAddress {
  const { id, host, port } = member ?? {};
  if (id && host && port) return { id, host, port };
  throw memberNotFound(failureMessage);
}

function memberNotFound(message: string): CommandFailure {
  return new CommandFailure(
    message,
    EXIT.failure,
    ["Run pgraft ctl status to see the state of each node"],
    "not_found",
  );
}

/** Lists the members that run PostgreSQL. */
export async function fetchDatabaseNodes({ client }: CtlSession): Promise<MemberJson[]> {
  const cluster = await client.cluster();
  return cluster.members.filter((member) => member.kind === "database");
}

/** Reads a member with PostgreSQL. Throws if there is none with that ID. */
export async function fetchDatabaseNode(session: CtlSession, node: number): Promise<MemberJson> {
  const member = (await fetchDatabaseNodes(session)).find(({ id }) => id === node);
  if (member) return member;
  throw memberNotFound(`Node ${node} is not a database node of this cluster`);
}

/** Whether a member is a running primary or a streaming standby. */
export function isMemberServing(member: MemberJson): boolean {
  const isRunningPrimary = member.state === "running" && isPrimary(member);
  return isRunningPrimary || member.state === "streaming";
}

export function isPrimary(member: MemberJson): boolean {
  return member.role === "primary";
}

/** The failure for an ID that belongs to a witness (a member without PostgreSQL), or to no member. */
export function notADatabaseNode(node: number): CommandFailure {
  return commandFailure(
    `Node ${node} is not a database node of this cluster`,
    "Run pgraft ctl status to see the state of each node",
  );
}
