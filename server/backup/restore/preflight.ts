/**
 * Decides whether this node should restore. The same command may run on every node, and must result in exactly one
 * cluster: the first node restores, the others stay empty and clone it, and no node of the old cluster may be running.
 *
 * @module
 */
import { join } from "node:path";
import { formatHostPort, type HostPort, isListening, listNames, pollUntil, systemClock } from "../../../base/mod.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";

const PROBE_TIMEOUT_MS = 2000;
const FIRST_NODE_POLL_MS = 500;
const FIRST_NODE_WAIT_MS = 7 * 86_400_000;

interface PreflightOptions {
  /** Whether this node restores, whatever its ID. */
  readonly isHere: boolean;
  /**
   * Whether existing data or a running cluster skips the restore instead of failing it. This is for a command that runs
   * before every start of every node, as in a container.
   */
  readonly isIfEmpty: boolean;
  readonly signal: AbortSignal;
  readonly onProgress: (text: string) => void;
}

async function hasData({ node, postgresql }: NodeConfig): Promise<boolean> {
  const databaseFiles = await listNames(postgresql.dataDir);
  const raftFiles = await listNames(join(node.dataDir, "raft"));
  return databaseFiles.length > 0 || raftFiles.length > 0;
}

/** Throws if the node has a database or a Raft log. */
export async function refuseUsedNode(config: NodeConfig): Promise<void> {
  const { node, postgresql } = config;
  if (!await hasData(config)) return;
  throw new Error(
    `Node ${node.id} already has data, and pgraft restore creates a new cluster. ` +
      "To restore to a temporary instance instead, use pgraft ctl backup restore. " +
      `Otherwise stop all nodes, and move ${node.dataDir} and ${postgresql.dataDir} aside on each node`,
  );
}

async function findListening(addresses: readonly HostPort[]): Promise<HostPort | null> {
  for (const address of addresses) {
    if (await isListening(address, PROBE_TIMEOUT_MS)) return address;
  }
  return null;
}

/** Finds a host on which both pgraft and PostgreSQL run. pgraft alone is not enough: it may be another empty node. */
async function findRunningDatabase({ cluster, postgresql }: NodeConfig): Promise<string | null> {
  for (const { host, port } of cluster.members.map(({ address }) => address)) {
    if (!await isListening({ host, port }, PROBE_TIMEOUT_MS)) continue;
    if (await isListening({ host, port: postgresql.advertise.port }, PROBE_TIMEOUT_MS)) return host;
  }
  return null;
}

/**
 * Throws if pgraft or PostgreSQL runs on any node. PostgreSQL outlives its node by default, and would keep accepting
 * writes that nobody archives.
 */
export async function refuseRunningMembers({ cluster, postgresql }: NodeConfig): Promise<void> {
  const { advertise } = postgresql;
  // The member list has only pgraft's addresses, so PostgreSQL is assumed to use the same port on every host.
  const members = cluster.members.flatMap(({ address }) => [address, { host: address.host, port: advertise.port }]);
  await refuseListening([advertise, ...members]);
}

async function refuseListening(addresses: readonly HostPort[]): Promise<void> {
  const address = await findListening(addresses);
  if (address === null) return;
  throw new Error(
    `pgraft or PostgreSQL is still running at ${formatHostPort(address)}. ` +
      "To avoid split brain, run pgraft stop --postgres on all nodes first",
  );
}

/** Waits until another node runs. If this one started first, the restoring node would take it for the old cluster's. */
async function waitForFirstNode(
  { cluster }: NodeConfig,
  { signal, onProgress }: PreflightOptions,
): Promise<void> {
  const { members } = cluster;
  const [first] = members;
  if (!first) return;
  onProgress(`Waiting until node ${first.id} has restored the database`);
  const limits = { clock: systemClock(), everyMs: FIRST_NODE_POLL_MS, timeoutMs: FIRST_NODE_WAIT_MS, signal };
  if (await pollUntil(() => findListening(members.map(({ address }) => address)), limits)) return;
  throw new Error(`Node ${first.id} has not started. Check its log`);
}

export type RestoreDecision = { readonly kind: "restore" } | { readonly kind: "skip"; readonly reason: string };

function skip(reason: string): RestoreDecision {
  return { kind: "skip", reason };
}

/**
 * Decides whether this node restores, and throws if a restore would be unsafe. With `isIfEmpty`, a node that leaves the
 * restore to the first node also waits until that one runs.
 */
export async function runRestorePreflight(config: NodeConfig, options: PreflightOptions): Promise<RestoreDecision> {
  const { node, cluster, postgresql } = config;
  const [first] = cluster.members;
  const { isHere, isIfEmpty } = options;
  if (isIfEmpty && await hasData(config)) return skip(`Skipping the restore: node ${node.id} already has data`);
  await refuseUsedNode(config);

  // This must precede the choice of the restoring node: a first node that has lost its disk has to rejoin the running
  // cluster rather than restore a second one.
  const running = isIfEmpty ? await findRunningDatabase(config) : null;
  if (running !== null) {
    return skip(`Skipping the restore: the cluster is running on ${running}, and ${node.name} will join it`);
  }

  const isRestoringNode = isHere || first?.id === node.id;
  if (isRestoringNode) {
    await refuseRunningMembers(config);
    return { kind: "restore" };
  }

  // The first node may already be running the restored cluster, so only the local PostgreSQL is checked.
  await refuseListening([postgresql.advertise]);
  if (isIfEmpty) {
    await waitForFirstNode(config, options);
    return skip(`Skipping the restore: node ${node.id} will join the restored cluster`);
  }
  const firstNode = first ? `node ${first.id}` : "the node that sets members in [cluster]";
  return skip(
    `Node ${node.id} is ready to join, and was not restored. ` +
      `Run pgraft restore on ${firstNode} and follow its instructions; this node will then be cloned from that ` +
      "node. If that node is a witness or is lost, add --here on exactly one node",
  );
}
