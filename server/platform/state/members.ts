import type { NodeId } from "../../../raft/mod.ts";

/** The information that a node registers about itself. */
export interface MemberInfo {
  readonly id: NodeId;
  readonly name: string;
  /** The advertised address of the HTTP API. */
  readonly api: string;
  /** `witness`: without PostgreSQL. */
  readonly kind: "data" | "witness";
  readonly version: string;
  /** The protocol that the node speaks. */
  readonly protocol: number;
}

/** The registered members, by ID. Part of the replicated state. */
export type MemberTable = Map<NodeId, MemberInfo>;

/** Encodes a node's registration. */
export function encodeMemberInfo(info: MemberInfo): Uint8Array {
  return new TextEncoder().encode(JSON.stringify(info));
}

/** Applies a node's registration. */
export function applyMemberInfo(table: MemberTable, data: Uint8Array): void {
  const info: MemberInfo = JSON.parse(new TextDecoder().decode(data));
  table.set(info.id, info);
}

/** Encodes the table as one snapshot piece per node. */
export function snapshotMembers(table: MemberTable): Uint8Array[] {
  return [...table.values()].map(encodeMemberInfo);
}

/** Whether two registrations are equal. */
export function isSameMemberInfo(
  a: MemberInfo | undefined,
  b: MemberInfo,
): boolean {
  return a !== undefined && a.id === b.id && a.name === b.name &&
    a.api === b.api && a.kind === b.kind && a.version === b.version &&
    a.protocol === b.protocol;
}
