import { dirname, join } from "node:path";
import {
  listNames,
  pathExists,
  pause,
  readTextFileIfExists,
  syncPath,
  systemClock,
  writePrivateFile,
} from "../../base/mod.ts";
import type { BackupManifest } from "../../pg/backup/mod.ts";
import { CLUSTER } from "../ha/state.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import type { LocalNode } from "../platform/local_node.ts";
import type { Founder } from "./bootstrap_decision.ts";

/** Marks a node whose database was restored, until it has founded its cluster. */
export const RESTORED_FILE = "restored.json";
const POLL_MS = 200;
/** Lists the founding members. It is kept beside the log for founders that ask later. */
const FILE = "founding.json";

/** Has a node found a cluster alone at its next start, with the configuration that a backup has recorded. */
export function markRestored(
  { node }: NodeConfig,
  former: BackupManifest["config"],
): Promise<void> {
  return writePrivateFile(
    join(node.dataDir, RESTORED_FILE),
    JSON.stringify(former),
  );
}

/** The configuration with which a restored node founds its cluster; null for any other node. The others then join. */
export async function configAfterRestore(
  config: NodeConfig,
): Promise<NodeConfig | null> {
  const { node, cluster, postgresql, raft } = config;
  // A directory that can't be read is reported later, with its remedy.
  const text = await readTextFileIfExists(join(node.dataDir, RESTORED_FILE))
    .catch(() => null);
  if (text === null) return null;
  if (!await pathExists(join(postgresql.dataDir, "PG_VERSION"))) {
    throw new Error(
      `The restore has not finished: run pgraft restore again, or delete ${
        join(node.dataDir, RESTORED_FILE)
      } to begin with an empty database`,
    );
  }
  const former: BackupManifest["config"] = JSON.parse(text);
  // A copy must not write to the archive of the cluster that it came from.
  const inherited = Object.entries(former?.parameters ?? {}).filter(([name]) =>
    !name.startsWith("archive_")
  );
  const rules = [...former?.hba ?? [], ...postgresql.hba];
  return {
    ...config,
    cluster: {
      ...cluster,
      adopt: true,
      join: [],
      members: [{ id: node.id, address: raft.advertise }],
    },
    postgresql: {
      ...postgresql,
      parameters: new Map([
        ["archive_mode", "off"],
        ...inherited,
        ...postgresql.parameters,
      ]),
      hba: [...new Map(rules.map((rule) => [rule.name, rule])).values()],
    },
  };
}

/** Removes the mark, so that a node which later loses its Raft log joins instead of founding again. */
export async function forgetRestoreOnceFounded(
  { config, machine, signal }: LocalNode,
): Promise<void> {
  const path = join(config.node.dataDir, RESTORED_FILE);
  if (!await pathExists(path)) return;
  while (machine.get(CLUSTER).phase.kind !== "open") {
    if (signal.aborted) return;
    await pause(systemClock(), POLL_MS, signal);
  }
  await Deno.remove(path);
  await syncPath(config.node.dataDir);
}

/** A node that bootstrapped alone and lost its disk would serve an empty database beside the real one. */
export async function refuseSecondBootstrap(
  { cluster, node }: NodeConfig,
): Promise<void> {
  const { bootstrapFile, members } = cluster;
  if (bootstrapFile === null || members.length !== 1) return;
  if (await pathExists(bootstrapFile)) return;
  const hasBootstrapped = await loadFounders(node.dataDir) !== null &&
    (await listNames(join(node.dataDir, "raft"))).length > 0;
  if (hasBootstrapped) return;
  throw new Error(
    `${node.dataDir} holds no cluster, and this node would found a second one: mount its disk, ` +
      `or replace members in [cluster] by "join = MEMBER:7400", or create ${bootstrapFile} to begin anew`,
  );
}

/** Deletes the permission to bootstrap, once the node has a cluster. */
export async function removeBootstrapFile(
  { cluster: { bootstrapFile } }: NodeConfig,
): Promise<void> {
  if (bootstrapFile === null || !await pathExists(bootstrapFile)) return;
  await Deno.remove(bootstrapFile);
  await syncPath(dirname(bootstrapFile));
}

/** Reads the founding members; null if this directory took no part in the bootstrap. */
export async function loadFounders(
  directory: string,
): Promise<readonly Founder[] | null> {
  const text = await readTextFileIfExists(join(directory, FILE));
  return text === null ? null : JSON.parse(text);
}

/** Writes the founding members durably. Call it before the first log entry is written. */
export async function saveFounders(
  directory: string,
  founders: readonly Founder[],
): Promise<void> {
  await writePrivateFile(join(directory, FILE), JSON.stringify(founders));
}
