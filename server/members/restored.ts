/**
 * Hands a restored database over from `pgraft restore` to the node's next start.
 *
 * The command has no Raft log to write to, so it leaves the backup's settings, tokens and keys in two files. The node
 * bootstraps a cluster of one with those settings, commits the tokens and keys, and deletes each file once its content
 * is in the replicated state. After a crash, it repeats the steps whose files remain.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { join } from "node:path";
import {
  dataViewOf,
  nullIfSystemError,
  pathExists,
  readTextFileIfExists,
  syncPath,
  writePrivateFile,
} from "../../base/mod.ts";
import type { ConfigVersion } from "../../pg/cluster/mod.ts";
import { openEpochOf } from "../ha/state.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import type { LocalNode } from "../platform/local_node.ts";
import type { StatePart } from "../platform/state/machine.ts";
import { type NamedToken, TOKENS } from "../platform/tokens.ts";
import { isOperatorSupplied, readLocalSecret } from "./credentials/secret.ts";
import { rotateLocalSecret } from "./credentials/secret_rotation.ts";
import { recordDeparture, UNLISTED_MEMBER } from "./credentials/secret_state.ts";

/** Marks a node whose database was restored, until it has bootstrapped its cluster. */
export const RESTORED_FILE = "restored.json";
/** The commands for the key-value store. It exists until they and the tokens are committed. */
export const RESTORED_KEYS_FILE = "restored_keys";
const BOOTSTRAP_WAIT_MS = 60_000;
const LENGTH_BYTES = 4;

/** What a restored cluster begins with. */
export interface RestoredCluster extends Pick<ConfigVersion, "parameters" | "hba" | "cluster"> {
  readonly tokens: readonly NamedToken[];
}

/** Concatenates commands, each with a length prefix. */
export function joinCommands(commands: Iterable<Uint8Array>): Uint8Array<ArrayBuffer> {
  return Buffer.concat([...commands].flatMap((command) => {
    const length = Buffer.alloc(LENGTH_BYTES);
    length.writeUInt32BE(command.length);
    return [length, command];
  }));
}

/** The inverse of {@linkcode joinCommands}. */
export function* splitCommands(bytes: Uint8Array): Generator<Uint8Array> {
  const view = dataViewOf(bytes);
  let offset = 0;
  while (offset < bytes.length) {
    const start = offset + LENGTH_BYTES;
    offset = start + view.getUint32(offset);
    yield bytes.subarray(start, offset);
  }
}

/** Makes a node bootstrap a cluster alone at its next start. */
export async function markRestored(
  config: NodeConfig,
  cluster: RestoredCluster,
  keyCommands: Iterable<Uint8Array>,
): Promise<void> {
  const { dataDir } = config.node;
  // The former cluster may have revoked the secret in the node's file, so replace it. This cannot wait for the start,
  // because the restore prints join tokens that are derived from the secret.
  await rotateLocalSecret(config);
  await writePrivateFile(join(dataDir, RESTORED_FILE), JSON.stringify(cluster));
  await writePrivateFile(join(dataDir, RESTORED_KEYS_FILE), joinCommands(keyCommands));
}

async function readRestored({ node }: NodeConfig): Promise<RestoredCluster | null> {
  // A directory that can't be read is reported later, with its remedy.
  const text = await readTextFileIfExists(join(node.dataDir, RESTORED_FILE)).catch(nullIfSystemError);
  return text === null ? null : JSON.parse(text);
}

/**
 * The configuration with which a restored node bootstraps its cluster; null for any other node. The others then join.
 */
export async function configAfterRestore(config: NodeConfig): Promise<NodeConfig | null> {
  const { node, cluster, postgresql, raft } = config;
  const restored = await readRestored(config);
  if (restored === null) return null;
  if (!await pathExists(join(postgresql.dataDir, "PG_VERSION"))) {
    throw new Error(
      "The restore is incomplete. " +
        `Run pgraft restore again, or delete ${join(node.dataDir, RESTORED_FILE)} to start with an empty database`,
    );
  }

  const members = [{ id: node.id, address: raft.advertise }];
  return {
    ...config,
    cluster: { ...cluster, ...restored.cluster, adopt: true, join: [], members },
    postgresql: { ...postgresql, parameters: new Map(Object.entries(restored.parameters)), hba: restored.hba },
  };
}

/** Commits the restored tokens and keys. Call it before the node serves clients: after a crash it begins again. */
export async function commitRestored(
  node: LocalNode,
  kv: StatePart<unknown, Uint8Array>,
): Promise<void> {
  const { dataDir } = node.config.node;
  const path = join(dataDir, RESTORED_KEYS_FILE);
  const restored = await readRestored(node.config);
  if (restored === null) return;
  // Nothing can be committed without Raft. The files remain for the next start.
  if (!node.isRaftRunning) return;
  const isCommitted = !await pathExists(path);
  if (isCommitted) return;

  node.lifecycle.setWaitingFor("The node is loading the restored API tokens and key-value store");
  // A timeout needs no handling here: without a leader, the proposals below fail.
  await node.waitFor(() => node.raft.leadership().leaderId !== 0, BOOTSTRAP_WAIT_MS);
  const options = { timeoutMs: BOOTSTRAP_WAIT_MS };

  // An operator's secret was not rotated by the restore, so the former cluster's machines still know it.
  const isSecretUnchanged = isOperatorSupplied(await readLocalSecret(node.config));
  if (isSecretUnchanged) await recordDeparture(node.internal, UNLISTED_MEMBER, "removal");
  // A token that an interrupted run has created is refused as a duplicate, so the result is ignored.
  for (const token of restored.tokens) await node.internal.propose(TOKENS, { type: "create", token }, options);
  for (const command of splitCommands(await Deno.readFile(path))) await node.internal.propose(kv, command, options);
  await Deno.remove(path);
  await syncPath(dataDir);
}

/** Removes `RESTORED_FILE`, so that a node which later loses its Raft log joins instead of bootstrapping again. */
export async function forgetRestoreOnceBootstrapped(node: LocalNode): Promise<void> {
  const { dataDir } = node.config.node;
  const path = join(dataDir, RESTORED_FILE);
  if (!await pathExists(path)) return;
  const hasOpenedPrimary = (): boolean => openEpochOf(node.machine) !== 0;
  while (!await node.waitFor(hasOpenedPrimary, BOOTSTRAP_WAIT_MS)) {
    if (node.signal.aborted) return;
  }
  await Deno.remove(path);
  await syncPath(dataDir);
}
