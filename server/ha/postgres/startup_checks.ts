/**
 * The checks before a node takes charge of its PostgreSQL. Each throws an `InstanceError` with advice, and changes
 * nothing. local_postgres.ts runs them in order.
 *
 * @module
 */
import { formatHostPort, type HostPort, nullIfSystemError } from "../../../base/mod.ts";
import {
  type Instance,
  InstanceError,
  type InstanceOptions,
  listAdoptionProblems,
  ownedReason,
} from "../../../pg/instance/mod.ts";

const EXECUTE_BITS = 0o111;

/** The minimum free space for a new data directory. */
const MIN_FREE_BYTES = 200 * 1024 * 1024;

/** Throws if the configuration sets a PostgreSQL parameter that pgraft manages. */
export function refuseOwnedParameters(names: Iterable<string>): void {
  for (const name of names) {
    const reason = ownedReason(name);
    if (reason === null) continue;
    throw new InstanceError(
      "bad_setting",
      `[postgresql.parameters] sets ${name}, which is managed by pgraft: ${reason}; remove it`,
    );
  }
}

/** Throws if `on_role_change` is set to something that cannot run, which would otherwise show only at a role change. */
export async function requireExecutableHook(path: string | null): Promise<void> {
  if (path === null) return;
  const info = await Deno.stat(path).catch(nullIfSystemError);
  const isExecutable = info?.isFile && info.mode !== null && (info.mode & EXECUTE_BITS) !== 0;
  if (isExecutable) return;
  throw new InstanceError(
    "bad_setting",
    `on_role_change in [postgresql] is ${path}, which is not an executable file: chmod +x it, or correct the path`,
  );
}

/** Throws all reasons why an existing database can't be adopted. */
export async function checkAdoptable(options: InstanceOptions): Promise<void> {
  const problems = await listAdoptionProblems(options) ?? [];
  if (problems.length === 0) return;
  throw new InstanceError(
    "foreign_data",
    `The database cannot be adopted, and nothing was changed: ${problems.join("; ")}`,
  );
}

/** Throws unless the data directory is empty. A database that pgraft did not create is never touched. */
export async function refuseForeignData(instance: Instance, dataDir: string): Promise<void> {
  const data = await instance.data.inspect();
  if (data.kind === "empty") return;
  if (data.kind === "unusable") throw new InstanceError("unreadable_data", data.reason);
  throw new InstanceError(
    "foreign_data",
    `${dataDir} contains a database that pgraft did not create (system identifier ${data.systemId}): ` +
      "set data_dir in [postgresql] to an empty directory, move the database away, or start it and run pgraft adopt",
  );
}

/** Throws if another process listens on PostgreSQL's port. */
export async function refuseTakenPort(instance: Instance, { host, port }: HostPort): Promise<void> {
  // A server that is being adopted holds the port itself.
  if (await instance.processes.postmaster()) return;
  try {
    Deno.listen({ hostname: host, port }).close();
  } catch (error) {
    if (!(error instanceof Deno.errors.AddrInUse)) throw error;
    throw new InstanceError(
      "port_taken",
      `Address ${formatHostPort({ host, port })} is already in use: stop the process that is using it, ` +
        "or set listen in [postgresql] to another HOST:PORT",
    );
  }
}

/** Throws if an empty data directory has too little space for a new database. */
export async function requireDiskSpace(instance: Instance, dataDir: string): Promise<void> {
  const data = await instance.data.inspect();
  if (data.kind !== "empty") return;

  const freeBytes = await instance.data.diskFreeBytes();
  // If the free space is unknown, proceed: initdb or the clone would report a full disk.
  if (freeBytes === null || freeBytes >= MIN_FREE_BYTES) return;

  const mebibytes = Math.round(freeBytes / 1024 / 1024);
  const neededMebibytes = MIN_FREE_BYTES / 1024 / 1024;
  throw new InstanceError(
    "disk_full",
    `${dataDir} has ${mebibytes} MB free, but PostgreSQL requires at least ${neededMebibytes} MB: ` +
      "free disk space or choose another directory",
  );
}
