import { join } from "node:path";
import {
  pathExists,
  pause,
  readTextFileIfExists,
  syncPath,
  systemClock,
  writePrivateFile,
} from "../../base/mod.ts";
import type { BackupManifest } from "../../pg/backup/mod.ts";
import type { NodeConfig } from "../config/mod.ts";
import type { Node } from "./node.ts";

/** Marks a node whose database was restored, until it has founded its cluster. */
export const RESTORED_FILE = "restored.json";
const POLL_MS = 200;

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
  { config, machine, stopping: { signal } }: Node,
): Promise<void> {
  const path = join(config.node.dataDir, RESTORED_FILE);
  if (!await pathExists(path)) return;
  while (machine.cluster().phase.kind !== "open") {
    if (signal.aborted) return;
    await pause(systemClock(), POLL_MS, signal);
  }
  await Deno.remove(path);
  await syncPath(config.node.dataDir);
}
