/**
 * `pgraft stop` and `pgraft wipe`, and what all local commands share: locking the node's directory, and querying the
 * node over its socket. These commands work whether or not the node is running.
 *
 * @module
 */
import { join } from "node:path";
import * as v from "valibot";
import {
  destroyPath,
  logDestructionTo,
  messageOf,
  openSocketPath,
  pathExists,
  writePrivateFile,
} from "../../../base/mod.ts";
import { BACKUP_KEYS_FILE } from "../../../pg/backup/archive/mod.ts";
import { createInstance, type Instance } from "../../../pg/instance/mod.ts";
import { findDataBinaries } from "../../ha/postgres/binaries.ts";
import { instanceOptions } from "../../ha/postgres/options.ts";
import { CLUSTER_RESPONSE, type ClusterJson } from "../../ha/schemas.ts";
import { BACKUP_CREDENTIALS_FILE, BACKUP_SETUP_FILE } from "../../platform/config/backup_setup.ts";
import { AUTO_TLS_DIRECTORY } from "../../platform/config/derived_defaults.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { AUDIT_FILE } from "../../platform/http/audit.ts";
import { lockDataDirectory, signalNode } from "../../platform/os/node_lock.ts";
import { BACKLOG_DIRECTORY } from "../../platform/state/data_directory.ts";
import { JOIN_SECRET_FILE } from "../credentials/secret.ts";
import { FORK_FILE } from "../lost_site.ts";
import { REMOVAL_FILE, WEBHOOK_FILE } from "../membership.ts";
import { RESTORED_FILE, RESTORED_KEYS_FILE } from "../restored.ts";
import { EJECTED_FILE, readEjectionStage, refuseEjectedNode } from "./ejected.ts";

/** How long a command waits for a node that is starting, or for another command. */
const LOCK_TIMEOUT_MS = 30_000;
const STATUS_TIMEOUT_MS = 10_000;
/** Keeps a node from starting: after a wipe, and while only a part of its files has been moved. */
export const WIPED_FILE = "wiped";

/** Locks the node's data directory for a command. */
export async function lockLocalNode({ node }: NodeConfig): Promise<Disposable> {
  const lock = await lockDataDirectory(node.dataDir, AbortSignal.timeout(LOCK_TIMEOUT_MS));
  if (lock !== null) return lock;
  throw new Error(`There is no node in ${node.dataDir}, or this user cannot open it`);
}

/** Queries the node on this machine over its socket. Returns null if it does not run. */
export async function queryLocalNode<S extends v.GenericSchema>(
  { api }: NodeConfig,
  schema: S,
  path: string,
): Promise<v.InferOutput<S> | null> {
  using socket = openSocketPath(api.socket);
  using client = Deno.createHttpClient({ proxy: { transport: "unix", path: socket.path } });
  const signal = AbortSignal.timeout(STATUS_TIMEOUT_MS);
  const response = await fetch(`http://localhost${path}`, { client, signal }).catch((error) => {
    // `fetch` does not say why a connection failed. Only a timeout shows that a node is there.
    if (!signal.aborted) return null;
    throw new Error(`The node does not answer at ${api.socket}: ${messageOf(error)}`);
  });
  if (response === null) return null;

  if (response.ok) return v.parse(schema, await response.json());
  await response.body?.cancel();
  throw new Error(`The node answers ${path} with status ${response.status}: try again`);
}

/** Returns the cluster as the node on this machine sees it; null if the node does not run. */
export function queryLocalCluster(config: NodeConfig): Promise<ClusterJson | null> {
  return queryLocalNode(config, CLUSTER_RESPONSE, "/v1/cluster");
}

/** Stops the PostgreSQL of a node that does not run. Returns the instance, or null for a witness. */
export async function stopLocalPostgres(config: NodeConfig, warnings: string[]): Promise<Instance | null> {
  if (!config.postgresql.managed) return null;
  const binaries = await findDataBinaries(config, () => Promise.resolve());
  const instance = await createInstance(
    instanceOptions(config, { binaries, log: (_level, message) => warnings.push(message) }),
  );
  if (instance.processes.isOccupied()) await instance.stop("fast");
  return instance;
}

/**
 * Stops the node on this machine, waits for it, and returns what was done, one sentence per line. With `postgres`,
 * PostgreSQL stops whatever `on_stop` says, even if the node is not running.
 */
export async function stopLocalNode(
  config: NodeConfig,
  { postgres }: { readonly postgres: boolean },
): Promise<string[]> {
  const { node: { name, dataDir }, postgresql: { managed, onStop } } = config;
  using _lock = await lockLocalNode(config);
  const wasRunning = await signalNode(dataDir, postgres ? "stop_postgres" : "stop");
  const lines = [`${name} ${wasRunning ? "has stopped" : "was not running"}`];
  if (!managed) return lines;
  if (await readEjectionStage(config) === "done") return [...lines, "PostgreSQL was ejected: stop it with pg_ctl"];
  if (!postgres && onStop === "keep") return [...lines, "PostgreSQL is left as it is: pgraft stop --postgres stops it"];

  await stopLocalPostgres(config, lines);
  if (!wasRunning && config.backup.target !== null) {
    lines.push("If a primary was still running here, its last WAL is archived at the next start");
  }
  return [...lines, "PostgreSQL is stopped"];
}

/** The files that make a node a member. Other files in its data directory may be the operator's. */
export const MEMBER_FILES = [
  WEBHOOK_FILE,
  FORK_FILE,
  "ha",
  "run",
  "raft",
  "member_keys.json",
  "bootstrap.json",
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
  throw new Error(`The node in ${directory} was wiped: disable its service, or run pgraft rejoin`);
}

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
    // The command takes the ID, because a replacement has the same name.
    throw new Error(
      `${name} knows of no removal, so nothing was deleted: run pgraft ctl nodes remove ${id}, and let the node hear of it`,
    );
  }

  await signalNode(dataDir, "stop");
  // Write the marker first, so that a partly deleted node cannot start.
  await writePrivateFile(join(dataDir, WIPED_FILE), "");
  const lines: string[] = [];
  const instance = await stopLocalPostgres(config, lines);
  logDestructionTo((level, message) => {
    if (level === "info") lines.push(message);
  });
  const reason = { kind: "operator", command: "pgraft wipe on a removed node" } as const;
  await instance?.data.removeData(reason);
  for (const file of MEMBER_FILES) await destroyPath(join(dataDir, file), reason);
  return [...lines, `The data of ${name} is deleted. Disable its service`];
}
