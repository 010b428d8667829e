/**
 * Opens this node's PostgreSQL instance at startup, without starting the server. The checks here make a wrong setting,
 * an unsafe version or a foreign data directory fail at once, with advice, and before any data is touched.
 *
 * @module
 */
import { join } from "node:path";
import { formatHostPort, type HostPort, isLoopback, nullIfSystemError } from "../../../base/mod.ts";
import { isManaged } from "../../../pg/agent/mod.ts";
import { type ClusterState, nameOf } from "../../../pg/cluster/mod.ts";
import {
  type Binaries,
  createInstance,
  endOfLifeWarning,
  type Instance,
  InstanceError,
  type InstanceLog,
  type InstanceOptions,
  linkTarget,
  listAdoptionProblems,
  ownedReason,
  syncRaceFixedIn,
} from "../../../pg/instance/mod.ts";
import { MajorUpgrade } from "../../../pg/upgrade/mod.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { Problem } from "../../platform/http/problem.ts";
import { logger } from "../../platform/observe/logger.ts";
import { findDataBinaries } from "./binaries.ts";
import { instanceOptions } from "./options.ts";

const EXECUTE_BITS = 0o111;
const LOG = logger("postgresql");
/** The minimum free space for a new data directory. */
const MIN_FREE_BYTES = 200 * 1024 * 1024;

/** Throws all reasons why an existing database can't be adopted. */
async function checkAdoptable(options: InstanceOptions): Promise<void> {
  const problems = await listAdoptionProblems(options) ?? [];
  if (problems.length === 0) return;
  throw new InstanceError(
    "foreign_data",
    `The database cannot be adopted, and nothing was changed: ${problems.join("; ")}`,
  );
}

/** Throws if a member's PostgreSQL has the startup race that acknowledges commits that no standby has (R5, T9). */
export function refuseSyncRaces(state: ClusterState): void {
  const { members } = state;
  for (const { id, version } of members.values()) {
    const fixedIn = syncRaceFixedIn(version);
    if (fixedIn === null) continue;
    throw new Problem(
      "conflict",
      `${nameOf(state, id)} runs PostgreSQL ${version}, which can lose acknowledged commits at its start; ` +
        `install ${fixedIn} or later there first`,
    );
  }
}

/** The local PostgreSQL, after it passed the startup checks. */
export interface LocalPostgres {
  readonly instance: Instance;
  readonly upgrade: MajorUpgrade;
  readonly binaries: Binaries;
}

/**
 * Finds this node's PostgreSQL and runs the startup checks, before anything is changed.
 *
 * @param makeDirectory Creates the node's directory, which holds the instance's run directory. It is called after the
 * checks that do not need it.
 * @returns The instance; null if PostgreSQL is not managed.
 * @throws {InstanceError} If PostgreSQL cannot be managed, with advice.
 */
export async function findPostgres(
  config: NodeConfig,
  makeDirectory: () => Promise<void>,
): Promise<LocalPostgres | null> {
  const { postgresql, cluster, node } = config;
  if (!postgresql.managed) {
    await makeDirectory();
    return null;
  }

  refuseOwnedParameters(postgresql.parameters.keys());
  await requireExecutableHook(postgresql.onRoleChange);
  const binaries = await findDataBinaries(config, makeDirectory);
  refuseSyncRace(binaries.version, cluster.synchronousMode);
  const endOfLife = endOfLifeWarning(binaries.major);
  if (endOfLife !== null) LOG.warning(endOfLife);
  await makeDirectory();
  const log: InstanceLog = (level, message, fields) => LOG[level](message, fields);
  const options = instanceOptions(config, { binaries, log });
  if (!options.tls && !isLoopback(postgresql.advertise.host)) {
    LOG.warning("Replication leaves this machine without TLS: set tls_cert, tls_key and tls_ca in [postgresql]");
  }

  const isNew = !await isManaged(join(node.dataDir, "ha"));
  if (isNew && cluster.adopt) await checkAdoptable(options);
  const instance = await createInstance(options);
  if (isNew && !cluster.adopt) await refuseForeignData(instance, postgresql.dataDir);
  if (isNew) await instance.data.walDisk.requireUsable();
  if (postgresql.walDir === null) await warnOfLinkedWal(instance);
  await refuseTakenPort(instance, postgresql.listen);
  // A member must start on a full disk: the cluster needs its vote, and it may have discarded data to delete (R4).
  if (isNew) await requireDiskSpace(instance, postgresql.dataDir);
  return {
    instance,
    upgrade: new MajorUpgrade(instance.data, instance.connections, instance.bootstrap, instance.wal),
    // A major upgrade replaces the binaries while the node runs.
    get binaries(): Binaries {
      return options.binaries;
    },
  };
}

function refuseOwnedParameters(names: Iterable<string>): void {
  for (const name of names) {
    const reason = ownedReason(name);
    if (reason === null) continue;
    throw new InstanceError(
      "bad_setting",
      `[postgresql.parameters] sets ${name}, which pgraft owns: ${reason}; remove it`,
    );
  }
}

async function warnOfLinkedWal({ data }: Instance): Promise<void> {
  if (await data.walDisk.isPlaced() && await linkTarget(data.file("pg_wal"))) {
    LOG.warning("pg_wal is a link, but a clone would put the WAL on the data's disk: set wal_dir in [postgresql]");
  }
}

async function requireExecutableHook(path: string | null): Promise<void> {
  if (path === null) return;
  const info = await Deno.stat(path).catch(nullIfSystemError);
  if (info?.isFile && ((info.mode ?? 0) & EXECUTE_BITS) !== 0) return;
  throw new InstanceError(
    "bad_setting",
    `on_role_change in [postgresql] is ${path}, which is not an executable file: chmod +x it, or correct the path`,
  );
}

/** Rejects versions with a startup race that acknowledges commits that no standby has (R5, T9). */
export function refuseSyncRace(version: string, mode: string): void {
  const fixedIn = syncRaceFixedIn(version);
  if (fixedIn === null || mode === "off") return;
  throw new InstanceError(
    "bad_version",
    `PostgreSQL ${version} can lose acknowledged commits at its start: install ${fixedIn} or later, ` +
      "or set synchronous_mode = off in [cluster]",
  );
}

/** Throws unless the data directory is empty. A database that pgraft did not create is never touched. */
async function refuseForeignData(instance: Instance, dataDir: string): Promise<void> {
  const data = await instance.data.inspect();
  if (data.kind === "empty") return;
  if (data.kind === "unusable") throw new InstanceError("unreadable_data", data.reason);
  throw new InstanceError(
    "foreign_data",
    `${dataDir} holds a database that pgraft did not make (system identifier ${data.systemId}): ` +
      "choose an empty directory in [postgresql] data_dir, move that one away, or start it and run pgraft adopt",
  );
}

/** Checks PostgreSQL's port before a database is created. */
async function refuseTakenPort(instance: Instance, { host, port }: HostPort): Promise<void> {
  if (await instance.processes.postmaster()) return;
  try {
    Deno.listen({ hostname: host, port }).close();
  } catch (error) {
    if (!(error instanceof Deno.errors.AddrInUse)) throw error;
    throw new InstanceError(
      "port_taken",
      `Port ${formatHostPort({ host, port })} is taken by another process: ` +
        "stop that one, or set listen in [postgresql] to HOST:PORT",
    );
  }
}

async function requireDiskSpace(instance: Instance, dataDir: string): Promise<void> {
  const data = await instance.data.inspect();
  if (data.kind !== "empty") return;

  const freeBytes = await instance.data.diskFreeBytes();
  if (freeBytes === null || freeBytes >= MIN_FREE_BYTES) return;

  const mebibytes = Math.round(freeBytes / 1024 / 1024);
  const neededMebibytes = MIN_FREE_BYTES / 1024 / 1024;
  throw new InstanceError(
    "disk_full",
    `${dataDir} has ${mebibytes} MB free, and PostgreSQL needs ${neededMebibytes} MB to begin with: ` +
      "free some, or choose another directory",
  );
}
