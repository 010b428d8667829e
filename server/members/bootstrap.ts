import { createHash } from "node:crypto";
import { dirname, join } from "node:path";
import { listNames, pathExists, readTextFileIfExists, syncPath, writePrivateFile } from "../../base/mod.ts";
import type { Incarnation, NodeId } from "../../raft/mod.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import type { NodeIntroduction } from "./join_token.ts";

/** Lists the founding members. It is kept beside the log for founders that ask later. */
const FILE = "founding.json";

/** A founding member with the identity of its data directory. */
export interface Founder {
  readonly id: NodeId;
  readonly incarnation: Incarnation;
  /** The `host:port` for the first Raft configuration. */
  readonly address: string;
  /** Its public key. */
  readonly key: string;
}

/** A founding member as a node's configuration names it. */
export type BootstrapPeer = Pick<Founder, "id" | "address">;

/** A member's response to a bootstrap query. */
export interface BootstrapResponse extends NodeIntroduction {
  readonly incarnation: Incarnation;
  /** Its public key. */
  readonly key: string;
  /**
   * The bootstrap id that the member agrees to; empty until it knows all incarnations. A bootstrapped member returns
   * the id of its bootstrap.
   */
  readonly foundingId: string;
  /** The founding members; null while the member's directory is empty. */
  readonly founded: readonly Founder[] | null;
}

/** What a node with an empty directory does next. */
export type BootstrapDecision =
  /** All members agree, or one has already bootstrapped with this node's incarnation. */
  | { readonly kind: "found"; readonly founders: readonly Founder[] }
  /** The cluster exists and does not know this directory: the member's disk was wiped. */
  | { readonly kind: "wiped" }
  /** Some members have not responded, or report another bootstrap id. */
  | { readonly kind: "wait"; readonly silent: readonly NodeId[]; readonly disagreeing: readonly NodeId[] };

/**
 * Computes the bootstrap id, which is equal on nodes that know the same incarnations at the same addresses. Each
 * founder writes the first log entry without a vote, so the entries must be byte-identical.
 */
export function bootstrapIdOf(clusterId: string, founders: readonly Founder[]): string {
  const sorted = [...founders].sort((a, b) => a.id - b.id);
  const parts = sorted.map(({ id, incarnation, address, key }) => `${id}:${incarnation}@${address}#${key}`);
  const text = JSON.stringify([clusterId, ...parts]);
  return createHash("sha256").update(text).digest("hex").slice(0, 32);
}

/**
 * Decides whether an empty node may bootstrap the cluster (R34 in docs/rules.md). Every founding member must have
 * answered "empty" with the same bootstrap id, or one that had all those answers must have bootstrapped already.
 *
 * @param members All founding members, as this node's configuration has them.
 * @param answers The other members' responses; null for no response.
 */
export function decideRaftBootstrap(
  clusterId: string,
  own: Founder,
  members: readonly BootstrapPeer[],
  answers: ReadonlyMap<NodeId, BootstrapResponse | null>,
): BootstrapDecision {
  for (const answer of answers.values()) {
    const founders = answer?.founded;
    if (!founders) continue;
    const knowsMe = founders.some(({ id, incarnation }) => id === own.id && incarnation === own.incarnation);
    return knowsMe ? { kind: "found", founders } : { kind: "wiped" };
  }
  const others = members.filter(({ id }) => id !== own.id);
  const silent = idsOf(others.filter(({ id }) => !answers.get(id)));
  if (silent.length > 0) return { kind: "wait", silent, disagreeing: [] };
  const founders = foundersOf(own, others, answers);
  const foundingId = bootstrapIdOf(clusterId, founders);
  const disagreeing = idsOf(others.filter(({ id }) => answers.get(id)?.foundingId !== foundingId));
  if (disagreeing.length > 0) return { kind: "wait", silent, disagreeing };
  return { kind: "found", founders };
}

function idsOf(members: readonly BootstrapPeer[]): NodeId[] {
  return members.map(({ id }) => id);
}

/** Lists the founders that have responded. */
export function foundersOf(
  own: Founder,
  others: readonly BootstrapPeer[],
  answers: ReadonlyMap<NodeId, BootstrapResponse | null>,
): Founder[] {
  const founders = [own];
  for (const { id, address } of others) {
    const answer = answers.get(id);
    if (!answer) continue;
    const { incarnation, key } = answer;
    founders.push({ id, address, incarnation, key });
  }
  return founders.sort((a, b) => a.id - b.id);
}

/** A node that bootstrapped alone and lost its disk would serve an empty database beside the real one. */
export async function refuseSecondBootstrap({ cluster, node }: NodeConfig): Promise<void> {
  const { bootstrapFile, members } = cluster;
  if (bootstrapFile === null || members.length !== 1) return;
  if (await pathExists(bootstrapFile)) return;
  const hasBootstrapped = await loadFounders(node.dataDir) !== null &&
    (await listNames(join(node.dataDir, "raft"))).length > 0;
  if (hasBootstrapped) return;
  throw new Error(
    `${node.dataDir} holds no cluster, and this node would found a second one: mount its disk, ` +
      `or run pgraft init --join TOKEN --replace ${node.name}, or create ${bootstrapFile} to begin anew`,
  );
}

/** Deletes the permission to bootstrap, once the node has a cluster. */
export async function removeBootstrapFile({ cluster: { bootstrapFile } }: NodeConfig): Promise<void> {
  if (bootstrapFile === null || !await pathExists(bootstrapFile)) return;
  await Deno.remove(bootstrapFile);
  await syncPath(dirname(bootstrapFile));
}

/** Reads the founding members; null if this directory took no part in the bootstrap. */
export async function loadFounders(directory: string): Promise<readonly Founder[] | null> {
  const text = await readTextFileIfExists(join(directory, FILE));
  return text === null ? null : JSON.parse(text);
}

/** Writes the founding members durably. Call it before the first log entry is written. */
export async function saveFounders(directory: string, founders: readonly Founder[]): Promise<void> {
  await writePrivateFile(join(directory, FILE), JSON.stringify(founders));
}
