import { statfs } from "node:fs/promises";
import { dirname, join } from "node:path";
import { pathExists, withTimeout } from "../../base/mod.ts";
import type { InstanceContext } from "./instance_context.ts";

/** A hung disk does not answer. */
const STATFS_TIMEOUT_MS = 2_000;

/** The free bytes on the file system of a directory, whose parent must exist. */
export async function freeBytesAt(dataDir: string): Promise<number> {
  const path = await pathExists(dataDir) ? dataDir : dirname(dataDir);
  const { bavail, bsize } = await statfs(path);
  return bavail * bsize;
}

/** The free bytes on the data directory's file system; null on a timeout. */
export async function diskFreeBytes(
  context: InstanceContext,
): Promise<number | null> {
  const limits = { clock: context.clock, timeoutMs: STATFS_TIMEOUT_MS };
  return (await withTimeout(freeBytesAt(context.dataDir), limits))?.value ??
    null;
}

/** Backups and pg_rewind skip names that begin so. */
const PROBE_FILE = "pgsql_tmp_pgraft_probe";

async function writeAndSync(path: string): Promise<void> {
  using file = await Deno.open(path, {
    write: true,
    create: true,
    mode: 0o600,
  });
  await file.write(Uint8Array.of(0));
  await file.syncData();
}

/** Whether a write of the agent's own to the data directory returns in time, with or without an error. */
export async function syncsInTime(
  { dataDir, diskProbe, clock }: InstanceContext,
  timeoutMs: number,
): Promise<boolean> {
  // Each write that hangs holds a thread, so there is only one.
  diskProbe.pending ??= writeAndSync(join(dataDir, PROBE_FILE)).catch(() => {})
    .finally(() => diskProbe.pending = null);
  return await withTimeout(diskProbe.pending, { clock, timeoutMs }) !== null;
}
