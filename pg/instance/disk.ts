import { statfs } from "node:fs/promises";
import { dirname } from "node:path";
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
