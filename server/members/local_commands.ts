import { join } from "node:path";
import * as v from "valibot";
import {
  destroyPath,
  logDestructionTo,
  messageOf,
  openSocketPath,
  pollUntil,
  systemClock,
  writePrivateFile,
} from "../../base/mod.ts";
import { createDurableState } from "../../pg/agent/mod.ts";
import { BACKUP_KEYS_FILE } from "../../pg/backup/archive/mod.ts";
import { createInstance, type Instance } from "../../pg/instance/mod.ts";
import { findDataBinaries, instanceOptions } from "../ha/postgres/local_postgres.ts";
import { CLUSTER_RESPONSE, type ClusterJson } from "../ha/schemas.ts";
import { BACKUP_CREDENTIALS_FILE, BACKUP_SETUP_FILE } from "../platform/config/backup_setup.ts";
import { AUTO_TLS_DIRECTORY } from "../platform/config/load.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import { STATUS_RESPONSE } from "../platform/http/schemas.ts";
import { AUDIT_FILE } from "../platform/http/audit.ts";
import { BACKLOG_DIRECTORY, lockDataDirectory, signalNode } from "../platform/state/data_directory.ts";
import { EJECTED_FILE, readEjectionStage, refuseEjectedDatabase, refuseEjectedNode } from "./ejected.ts";
import { FORK_FILE, prepareRewind, requireFork } from "./lost_site.ts";
import { REMOVAL_FILE, WEBHOOK_FILE } from "./membership.ts";
import { RESTORED_FILE, RESTORED_KEYS_FILE } from "./restored.ts";
import { JOIN_SECRET_FILE } from "./secret.ts";

/** How long a command waits for a node that is starting, or for another command. */
const LOCK_TIMEOUT_MS = 30_000;
const STATUS_TIMEOUT_MS = 10_000;
/** Keeps a node from starting: after a wipe, and while only a part of its files has been moved. */
const WIPED_FILE = "wiped";
const JOIN_TIMEOUT_MS = 30_000;
const JOIN_POLL_MS = 100;

/** Locks the node's data directory for a command. */
export async function lockLocalNode({ node }: NodeConfig): Promise<Disposable> {
  const lock = await lockDataDirectory(node.dataDir, AbortSignal.timeout(LOCK_TIMEOUT_MS));
  if (lock !== null) return lock;
  throw new Error(`There is no node in ${node.dataDir}, or this user cannot open it`);
}

/** Queries the node on this machine over its socket. Returns null if it does not run. */
async function queryLocalNode<S extends v.GenericSchema>(
  { api }: NodeConfig,
  schema: S,
  path: string,
): Promise<v.InferOutput<S> | null> {
  using socket = openSocketPath(api.socket);
  using client = Deno.createHttpClient({ proxy: { transport: "unix", path: socket.path } });
  const signal = AbortSignal.timeout(STATUS_TIMEOUT_MS);
  const response = await fetch(`http://localhost${path}`, { client, signal }).catch((error) => {
    if (!signal.aborted) return null;
    throw new Error(`The node does not answer at ${api.socket}: ${messageOf(error)}`);
  });
  if (response === null) return null;
  const body = await response.json();
  if (response.ok) return v.parse(schema, body);
  throw new Error(`The node answers ${path} with status ${response.status}: try again`);
}

/** Returns the cluster as the node on this machine sees it; null if the node does not run. */
export function queryLocalCluster(config: NodeConfig): Promise<ClusterJson | null> {
  return queryLocalNode(config, CLUSTER_RESPONSE, "/v1/cluster");
}

/** Stops the PostgreSQL of a node that does not run. Returns the instance, or null for a witness. */
async function stopLocalPostgres(config: NodeConfig, warnings: string[]): Promise<Instance | null> {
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
const MEMBER_FILES = [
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
  if (!await hasFile(directory, WIPED_FILE)) return;
  throw new Error(`The node in ${directory} was wiped: disable its service, or run pgraft rejoin`);
}

async function hasFile(directory: string, name: string): Promise<boolean> {
  return await Deno.lstat(join(directory, name)).then(() => true, () => false);
}

async function wasRemoved(directory: string): Promise<boolean> {
  return await hasFile(directory, REMOVAL_FILE) || await hasFile(directory, WIPED_FILE);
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
  await writePrivateFile(join(dataDir, WIPED_FILE), "");
  const lines: string[] = [];
  const instance = await stopLocalPostgres(config, lines);
  logDestructionTo((level, message) => level === "info" && lines.push(message));
  const reason = { kind: "operator", command: "pgraft wipe on a removed node" } as const;
  await instance?.data.removeData(reason);
  for (const file of MEMBER_FILES) await destroyPath(join(dataDir, file), reason);
  return [...lines, `The data of ${name} is deleted. Disable its service`];
}

/**
 * Moves a former member's data aside, and makes the node join as a new member. Returns what was done, one sentence per
 * line.
 *
 * @throws {Error} When the node is still a member, or the cluster does not admit it.
 */
export async function rejoinLocalNode(config: NodeConfig, options: RejoinOptions): Promise<string[]> {
  const { name } = config.node;
  const { lines, wasRunning } = await resetLocalNode(config, options);
  if (!wasRunning) return [...lines, `Start ${name}, and it joins the cluster`];
  const why = await waitForMembership(config);
  if (why === null) return [...lines, `${name} has joined: pgraft ctl status shows how far its copy is`];
  throw new Error([
    ...lines,
    `${name} has not joined yet, and keeps trying: ${why}`,
    "If the secret was wrong, run pgraft rejoin again",
  ].join(". "));
}

interface RejoinOptions {
  /** The cluster's current secret; null for the one in `secret_file`. */
  readonly secret: string | null;
  /** Accept a node that has not heard of its removal. */
  readonly force: boolean;
  /** Keep the database in its place, for a rewind. */
  readonly rewind: boolean;
}

/** Moves a former member's data aside. The lines say where to. */
export async function resetLocalNode(
  config: NodeConfig,
  { secret, force, rewind }: RejoinOptions,
): Promise<{ readonly lines: string[]; readonly wasRunning: boolean }> {
  const { dataDir } = config.node;
  using _lock = await lockLocalNode(config);
  await refuseEjectedDatabase(config);
  // After a wrong secret, the copy waits for its rewind already.
  const isRetry = rewind &&
    ["bootstrapping", "joining"].includes((await queryLocalNode(config, STATUS_RESPONSE, "/v1/status"))?.state ?? "");
  if (!isRetry) await refuseRejoin(config, force);
  if (!isRetry && rewind) await requireFork(config);
  const wasRunning = await signalNode(dataDir, "suspend");
  await writePrivateFile(join(dataDir, WIPED_FILE), "");
  const lines = isRetry ? [] : await moveMemberAside(config, rewind);
  if (secret !== null) await writePrivateFile(join(dataDir, JOIN_SECRET_FILE), `${secret}\n`);
  await Deno.remove(join(dataDir, WIPED_FILE));
  return { lines, wasRunning };
}

async function refuseRejoin(config: NodeConfig, force: boolean): Promise<void> {
  const { node: { id, name, dataDir }, cluster } = config;
  if (cluster.join.length === 0 && cluster.members.every((member) => member.id === id)) {
    throw new Error(
      `${name} knows no other node, and would bootstrap a new cluster: replace members in [cluster] by join`,
    );
  }
  if (await wasRemoved(dataDir) || await hasFile(dataDir, EJECTED_FILE)) return;
  const status = await queryLocalNode(config, STATUS_RESPONSE, "/v1/status");
  const isNew = status === null
    ? !await hasFile(dataDir, "raft")
    : status.state === "bootstrapping" || status.state === "joining";
  // A new node may hold a database that waits to be adopted.
  if (isNew && !await hasFile(config.postgresql.dataDir, "PG_VERSION")) return;
  if (status?.raft?.leader_id) {
    throw new Error(
      `${name} is a member of a working cluster: pgraft ctl nodes reinit ${id} gives it a new copy of the data`,
    );
  }
  if (force) return;
  throw new Error(`${name} knows of no removal, and the cluster may need its data: if it was removed, add --force`);
}

async function moveMemberAside(config: NodeConfig, rewind: boolean): Promise<string[]> {
  const { dataDir } = config.node;
  const suffix = `aside-${Date.now()}`;
  const lines: string[] = [];
  const instance = await stopLocalPostgres(config, lines);
  const aside = join(dataDir, suffix);
  await Deno.mkdir(aside, { mode: 0o700 });
  const prepared = rewind && instance ? await prepareRewind(config, instance, join(aside, "pg_wal")) : null;
  if (prepared?.ok === false) lines.push(`The database is cloned and not rewound, because ${prepared.reason}`);
  const kept = prepared?.ok ? prepared.value : null;
  if (kept) lines.push(`The database will be rewound. Its WAL is kept in ${join(aside, "pg_wal")}`);
  else if (instance !== null && (await instance.data.inspect()).kind !== "empty") {
    lines.push(`The former database is kept in ${await instance.data.moveAside(suffix)}`);
  }
  for (const name of MEMBER_FILES) {
    if (await hasFile(dataDir, name)) await Deno.rename(join(dataDir, name), join(aside, name));
  }
  if (kept) await createDurableState(join(dataDir, "ha"), kept);
  return [...lines, `The node's former files are kept in ${aside}`];
}

/** Returns null once the node is a member, or what it still waits for at the deadline. */
async function waitForMembership(config: NodeConfig): Promise<string | null> {
  let waitingFor: string | null = null;
  const isRunning = await pollUntil(async () => {
    const status = await queryLocalNode(config, STATUS_RESPONSE, "/v1/status");
    waitingFor = status?.waiting_for ?? null;
    return status?.state === "running" || null;
  }, { clock: systemClock(), timeoutMs: JOIN_TIMEOUT_MS, everyMs: JOIN_POLL_MS });
  return isRunning ? null : waitingFor ?? "see its log";
}
