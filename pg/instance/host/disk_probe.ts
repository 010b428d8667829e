/**
 * Detects failed and hung disks by writing to them. A commit syncs only the WAL, so a server can appear healthy while
 * its data disk or a tablespace has failed.
 *
 * @module
 */
import { join } from "node:path";
import { listNames, messageOf, syncPath } from "../../../base/mod.ts";
import { nativeCodeOf } from "./errors.ts";
import type { InstanceLog } from "./options.ts";

/** The file that the probe writes. Backups and pg_rewind skip it, because its name starts with `pgsql_tmp`. */
export const PROBE_FILE = "pgsql_tmp_pgraft_probe";
const DISK_FAULT_CODES = ["EIO", "EROFS"];

/**
 * Syncs a write to the data directory, its WAL and each tablespace. Resolves to the message of the first I/O or
 * read-only error, or to null. It does not resolve while a disk hangs.
 */
export async function writeToEachDisk(dataDir: string, log: InstanceLog): Promise<string | null> {
  const faults: string[] = [];
  // Other errors, such as a concurrently dropped tablespace, do not prove a disk failure, and are only logged.
  const onError = (error: unknown): void => {
    const message = `Could not write to a disk of "${dataDir}": ${messageOf(error)}`;
    if (DISK_FAULT_CODES.includes(nativeCodeOf(error))) faults.push(message);
    else log("debug", "disk_probe_failed", "Disk probe failed", { reason: message });
  };

  await writeAndSync(join(dataDir, PROBE_FILE)).catch(onError);
  await writeAndSync(join(dataDir, "pg_wal", PROBE_FILE)).catch(onError);

  // A probe file would make DROP TABLESPACE fail, so only the directory's timestamp is written.
  const tablespaces = await listNames(join(dataDir, "pg_tblspc")).catch(onError) ?? [];
  for (const oid of tablespaces) await touchAndSync(join(dataDir, "pg_tblspc", oid)).catch(onError);

  return faults[0] ?? null;
}

async function touchAndSync(path: string): Promise<void> {
  await Deno.utime(path, new Date(), new Date());
  await syncPath(path);
}

async function writeAndSync(path: string): Promise<void> {
  using file = await Deno.open(path, { write: true, create: true, mode: 0o600 });
  await file.write(Uint8Array.of(0));
  await file.syncData();
}
