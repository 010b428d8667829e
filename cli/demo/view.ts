import * as v from "valibot";
import { CLUSTER_RESPONSE, type MemberJson } from "../../server/schemas/mod.ts";
import type { DemoNodeProcess } from "./node.ts";

/** A member's status, from `/v1/cluster`. */
export interface DemoMemberStatus {
  readonly id: number;
  readonly role: string;
  readonly state: string;
  readonly isOpen: boolean;
  readonly raft: string;
  readonly timeline: number | null;
  readonly lagBytes: number | null;
}

/** The cluster status as one node reports it. */
export interface DemoClusterStatus {
  readonly term: number;
  readonly hasQuorum: boolean;
  readonly primary: { readonly id: number; readonly epoch: number } | null;
  /** How many standbys must hold a commit. */
  readonly required: number;
  readonly members: readonly DemoMemberStatus[];
}

const STATUS_TIMEOUT_MS = 400;

function memberOf(member: MemberJson): DemoMemberStatus {
  return {
    id: member.id,
    role: member.role,
    state: member.state,
    isOpen: member.open === true,
    raft: member.raft,
    timeline: member.timeline ?? null,
    lagBytes: member.lag_bytes ?? null,
  };
}

/** Parses the response of `/v1/cluster`. */
export function parseDemoStatus(body: unknown): DemoClusterStatus {
  const cluster = v.parse(CLUSTER_RESPONSE, body);
  const { primary } = cluster;
  return {
    term: cluster.term,
    hasQuorum: cluster.has_quorum,
    primary: primary && { id: primary.id, epoch: primary.epoch },
    required: cluster.sync?.required ?? 0,
    members: cluster.members.map(memberOf),
  };
}

async function queryNode(
  node: DemoNodeProcess,
): Promise<DemoClusterStatus | null> {
  try {
    const response = await node.ask("/v1/cluster", {
      signal: AbortSignal.timeout(STATUS_TIMEOUT_MS),
    });
    if (response.ok) return parseDemoStatus(await response.json());
    await response.body?.cancel();
    return null;
  } catch {
    return null;
  }
}

/**
 * Queries all running nodes for the cluster status. Prefers a node with quorum, then the highest term.
 *
 * @param nodes The nodes.
 * @returns The status, or null if no node responds.
 */
export async function fetchDemoStatus(
  nodes: readonly DemoNodeProcess[],
): Promise<DemoClusterStatus | null> {
  const asked = nodes.filter((node) => node.condition() === "running");
  const views = await Promise.all(asked.map(queryNode));
  const worth = ({ hasQuorum, term }: DemoClusterStatus): number =>
    (hasQuorum ? 1e12 : 0) + term;
  return views.filter((view) => view !== null)
    .sort((a, b) => worth(b) - worth(a))[0] ?? null;
}
