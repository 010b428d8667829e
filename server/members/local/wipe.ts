/**
 * `pgraft wipe`: deletes the data of a node that knows of its removal from the cluster. A marker file stays behind, and
 * keeps the node from starting until `pgraft rejoin`.
 *
 * @module
 */
import { join } from "node:path";
import { describeLogEvent, destroyPath, logDestructionTo, pathExists, writePrivateFile } from "../../../base/mod.ts";
import { BACKUP_KEYS_FILE } from "../../../pg/backup/archive/mod.ts";
import { BACKUP_CREDENTIALS_FILE, BACKUP_SETUP_FILE } from "../../platform/config/backup_setup.ts";
import { AUTO_TLS_DIRECTORY } from "../../platform/config/derived_defaults.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { AUDIT_FILE } from "../../platform/http/audit.ts";
import { AGENT_DIRECTORY, RAFT_DIRECTORY, RUN_DIRECTORY } from "../../platform/os/node_directory.ts";
import { signalNode } from "../../platform/os/node_lock.ts";
import { MEMBER_KEYS_FILE } from "../../platform/peers/key_ring.ts";
import { BACKLOG_DIRECTORY } from "../../platform/state/data_directory.ts";
import { INITIAL_MEMBERS_FILE } from "../bootstrap.ts";
import { JOIN_SECRET_FILE } from "../credentials/secret.ts";
import { FORK_FILE } from "../fork.ts";
import { REMOVAL_FILE, WEBHOOK_FILE } from "../membership.ts";
import { RESTORED_FILE, RESTORED_KEYS_FILE } from "../restored.ts";
import { EJECTED_FILE, refuseEjectedNode } from "./ejected.ts";
import { lockLocalNode } from "./node_access.ts";
import { stopLocalPostgres } from "./stop.ts";

/** Keeps a node from starting: after a wipe, and while `pgraft rejoin` is moving its files. */
export const WIPED_FILE = "wiped";

/** The files that make a node a member. Other files in its data directory may be the operator's. */
export const MEMBER_FILES = [
  WEBHOOK_FILE,
  FORK_FILE,
  AGENT_DIRECTORY,
  RUN_DIRECTORY,
  RAFT_DIRECTORY,
  MEMBER_KEYS_FILE,
  INITIAL_MEMBERS_FILE,
  AUTO_TLS_DIRECTORY,
  JOIN_SECRET_FILE,
  AUDIT_FILE,
  REMOVAL_FILE,
  BACKLOG_DIRECTORY,
  BACKUP_KEYS_FILE,
  BACKUP_SETUP_FILE,
  BACKUP_CREDENTIALS_FILE,
  RESTORED_FILE,
  RESTORED_KEYS_FILE,
  EJECTED_FILE,
];

/** Refuses to start a wiped node. Otherwise a service manager would restart it, and it would ask to join. */
export async function refuseWipedNode(directory: string): Promise<void> {
  if (!await pathExists(join(directory, WIPED_FILE))) return;
  throw new Error(`The node in ${directory} was wiped. Disable its service, or run pgraft rejoin`);
}

/** Whether the node has recorded its removal. A wipe deletes that record, so its marker counts too. */
export async function wasRemoved(directory: string): Promise<boolean> {
  return await pathExists(join(directory, REMOVAL_FILE)) || await pathExists(join(directory, WIPED_FILE));
}

/**
 * Stops a removed node and deletes its data. Returns what was done, one sentence per line.
 *
 * @throws {Error} When the node has not been removed.
 */
export async function wipeLocalNode(config: NodeConfig): Promise<string[]> {
  const { id, name, dataDir } = config.node;
  using _lock = await lockLocalNode(config);
  await refuseEjectedNode(config);
  if (!await wasRemoved(dataDir)) {
    // The hint gives the ID, because the name may now belong to a replacement.
    throw new Error(
      `${name} has no record of being removed, so nothing was deleted. ` +
        `Run pgraft ctl node remove ${id}, and keep the node running until it reports its removal`,
    );
  }

  await signalNode(dataDir, "stop");
  // Write the marker first, so that a partly deleted node cannot start.
  await writePrivateFile(join(dataDir, WIPED_FILE), "");
  const { instance, messages } = await stopLocalPostgres(config);

  // Collect the deletion log for the command's output. The handler is process-wide, and is not restored.
  const deletions: string[] = [];
  logDestructionTo((level, _code, message, fields) => {
    if (level === "info") deletions.push(describeLogEvent(message, fields));
  });
  const reason = { kind: "operator", command: "pgraft wipe on a removed node" } as const;
  await instance?.data.removeData(reason);
  for (const file of MEMBER_FILES) await destroyPath(join(dataDir, file), reason);
  return [...messages, ...deletions, `The data of ${name} was deleted. Disable the pgraft service on this host`];
}
