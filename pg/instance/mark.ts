import { join } from "node:path";
import { readTextFileIfExists } from "../../base/mod.ts";
import { writeDurably } from "./files.ts";
import type { InstanceContext } from "./instance_context.ts";

/** In the data directory, so that it goes wherever the data goes: to a clone, and with a rewind. */
const FILE = "pgraft_copy";

/** Writes which copy the data directory is (R3, R4). */
export async function writeMark(
  context: InstanceContext,
  mark: string,
): Promise<void> {
  const path = join(context.dataDir, FILE);
  await writeDurably(path, `${mark}\n`);
}

/** Reads the data directory's copy mark; null if there is none. */
export async function readMark(
  context: InstanceContext,
): Promise<string | null> {
  const text = await readTextFileIfExists(join(context.dataDir, FILE));
  return text === null ? null : text.trim();
}
