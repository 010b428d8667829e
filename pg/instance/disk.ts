import { statfs } from "node:fs/promises";
import { dirname } from "node:path";
import { exists } from "./files.ts";
import type { Place } from "./instance_context.ts";
import { within } from "./wait.ts";

/** A hung disk does not answer. */
const STATFS_TIMEOUT_MS = 2_000;

async function ask(place: Place): Promise<number | null> {
  const { dataDir } = place;
  const path = await exists(dataDir) ? dataDir : dirname(dataDir);
  const { bavail, bsize } = await statfs(path);
  return bavail * bsize;
}

/** The free bytes on the data directory's file system; null on a timeout. */
export async function diskFreeBytes(place: Place): Promise<number | null> {
  return await within(place.clock, STATFS_TIMEOUT_MS, ask(place), () => null);
}
