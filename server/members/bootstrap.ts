/**
 * How empty nodes agree to bootstrap a cluster exactly once (R34 in docs/internals/rules.md).
 *
 * Each empty node polls the other initial members. Once it knows all their incarnations, it publishes a hash of them,
 * the bootstrap ID, and it bootstraps when all report the same one. A quorum would not be enough: nodes that have lost
 * their disks could then form a second, empty cluster. bootstrapper.ts does the polling.
 *
 * A node's response passes through three stages:
 *
 *     stage                    bootstrapId   bootstrapped
 *     has not heard from all   ""            null
 *     has heard from all       the hash      null
 *     has bootstrapped         the hash      the initial members
 *
 * @module
 */
import { createHash } from "node:crypto";
import { dirname, join } from "node:path";
import { listNames, pathExists, readTextFileIfExists, syncPath, writePrivateFile } from "../../base/mod.ts";
import type { Locality } from "../../pg/cluster/mod.ts";
import type { Incarnation, NodeId } from "../../raft/mod.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import { RAFT_DIRECTORY } from "../platform/os/node_directory.ts";
import type { NodeIntroduction } from "./admission_checks.ts";

/** Lists the initial members. It is kept beside the log for initial members that ask later. */
export const INITIAL_MEMBERS_FILE = "bootstrap.json";

/** An initial member with the identity of its data directory. */
export interface InitialMember {
  readonly id: NodeId;
  readonly incarnation: Incarnation;
  /** The `host:port` for the first Raft configuration. */
  readonly address: string;
  /** Its public key. */
  readonly key: string;
}

/** An initial member as a node's configuration names it. */
export type BootstrapPeer = Pick<InitialMember, "id" | "address">;

/** A member's response to a bootstrap query. */
export interface BootstrapResponse extends NodeIntroduction {
  readonly incarnation: Incarnation;
  /** Its public key. */
  readonly key: string;
  /**
   * The bootstrap ID that the member agrees to; empty until it knows all incarnations. A bootstrapped member returns
   * the id of its bootstrap.
   */
  readonly bootstrapId: string;
  /** The initial members; null while the member's directory is empty. */
  readonly bootstrapped: readonly InitialMember[] | null;
  readonly place?: Locality;
}

/** What a node with an empty directory does next. */
export type BootstrapDecision =
  /** All members agree, or one has already bootstrapped with this node's incarnation. */
  | { readonly kind: "bootstrap"; readonly initialMembers: readonly InitialMember[] }
  /** The cluster exists and does not know this directory: the member's disk was wiped. */
  | { readonly kind: "wiped" }
  /** Some members have not responded, or report another bootstrap ID. */
  | { readonly kind: "wait"; readonly unreachable: readonly NodeId[]; readonly disagreeing: readonly NodeId[] };

/**
 * Computes the bootstrap ID, which is equal on nodes that know the same incarnations at the same addresses. Each
 * initial member writes the first log entry without a vote, so the entries must be byte-identical.
 */
export function bootstrapIdOf(clusterId: string, initialMembers: readonly InitialMember[]): string {
  const sorted = [...initialMembers].sort((a, b) => a.id - b.id);
  const parts = sorted.map(({ id, incarnation, address, key }) => `${id}:${incarnation}@${address}#${key}`);
  const text = JSON.stringify([clusterId, ...parts]);
  return createHash("sha256").update(text).digest("hex").slice(0, 32);
}

/**
 * Decides whether an empty node may bootstrap the cluster. Every initial member must have answered "empty" with the
 * same bootstrap ID, or one that had all those responses must have bootstrapped already.
 *
 * @param members All initial members, as this node's configuration has them.
 * @param responses The other members' responses; null for no response.
 */
export function decideRaftBootstrap(
  clusterId: string,
  self: InitialMember,
  members: readonly BootstrapPeer[],
  responses: ReadonlyMap<NodeId, BootstrapResponse | null>,
): BootstrapDecision {
  // If the cluster exists, this node is either a late initial member, or has a new directory and must join. This is
  // checked first, because one such response decides the matter even while other members are unreachable.
  for (const response of responses.values()) {
    const initialMembers = response?.bootstrapped;
    if (!initialMembers) continue;
    const includesSelf = initialMembers.some(({ id, incarnation }) =>
      id === self.id && incarnation === self.incarnation
    );
    return includesSelf ? { kind: "bootstrap", initialMembers } : { kind: "wiped" };
  }

  // An unreachable member may hold an existing cluster, so all must respond.
  const others = members.filter(({ id }) => id !== self.id);
  const unreachable = idsOf(others.filter(({ id }) => !responses.get(id)));
  if (unreachable.length > 0) return { kind: "wait", unreachable, disagreeing: [] };

  // All must have seen the same members, or their first log entries would differ.
  const initialMembers = initialMembersOf(self, others, responses);
  const bootstrapId = bootstrapIdOf(clusterId, initialMembers);
  const disagreeing = idsOf(others.filter(({ id }) => responses.get(id)?.bootstrapId !== bootstrapId));
  if (disagreeing.length > 0) return { kind: "wait", unreachable, disagreeing };
  return { kind: "bootstrap", initialMembers };
}

function idsOf(members: readonly BootstrapPeer[]): NodeId[] {
  return members.map(({ id }) => id);
}

/** Lists the initial members that have responded. */
export function initialMembersOf(
  self: InitialMember,
  others: readonly BootstrapPeer[],
  responses: ReadonlyMap<NodeId, BootstrapResponse | null>,
): InitialMember[] {
  const initialMembers = [self];
  for (const { id, address } of others) {
    const response = responses.get(id);
    if (!response) continue;
    const { incarnation, key } = response;
    initialMembers.push({ id, address, incarnation, key });
  }
  return initialMembers.sort((a, b) => a.id - b.id);
}

/**
 * Refuses to bootstrap alone without `bootstrap_file`. A first node that has lost its disk has no initial member to
 * ask, and would serve an empty database beside the real one.
 */
export async function refuseSecondBootstrap({ cluster, node }: NodeConfig): Promise<void> {
  const { bootstrapFile, members } = cluster;
  if (bootstrapFile === null || members.length !== 1) return;
  if (await pathExists(bootstrapFile)) return;

  // The member list is saved before the first log entry, so it alone does not prove that a cluster exists.
  const hasBootstrapped = await loadInitialMembers(node.dataDir) !== null &&
    (await listNames(join(node.dataDir, RAFT_DIRECTORY))).length > 0;
  if (hasBootstrapped) return;
  throw new Error(
    `${node.dataDir} contains no cluster state, so starting this node could bootstrap a second cluster. Mount the ` +
      `node's disk, or run pgraft init --join TOKEN --replace ${node.name}. ` +
      `To bootstrap a new cluster, create the file ${bootstrapFile}`,
  );
}

/** Durably deletes `bootstrap_file`, the marker that permits one bootstrap. Call it once the node has a cluster. */
export async function removeBootstrapFile({ cluster }: NodeConfig): Promise<void> {
  const { bootstrapFile } = cluster;
  if (bootstrapFile === null || !await pathExists(bootstrapFile)) return;
  await Deno.remove(bootstrapFile);
  await syncPath(dirname(bootstrapFile));
}

/** Reads the initial members; null if this directory took no part in the bootstrap. */
export async function loadInitialMembers(directory: string): Promise<readonly InitialMember[] | null> {
  const text = await readTextFileIfExists(join(directory, INITIAL_MEMBERS_FILE));
  return text === null ? null : JSON.parse(text);
}

/** Writes the initial members durably. Call it before the first log entry is written. */
export async function saveInitialMembers(directory: string, initialMembers: readonly InitialMember[]): Promise<void> {
  await writePrivateFile(join(directory, INITIAL_MEMBERS_FILE), JSON.stringify(initialMembers));
}
