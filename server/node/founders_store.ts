import { join } from "node:path";
import { readIfThere, writePrivate } from "../../base/mod.ts";
import type { Founder } from "../peers/mod.ts";

/** Lists the founding members. It is kept beside the log for founders that ask later. */
const FILE = "founding.json";

/** Reads the founding members; null if this directory took no part in the bootstrap. */
export async function readFounding(
  directory: string,
): Promise<readonly Founder[] | null> {
  const text = await readIfThere(join(directory, FILE));
  return text === null ? null : JSON.parse(text);
}

/** Writes the founding members durably. Call it before the first log entry is written. */
export async function writeFounding(
  directory: string,
  founders: readonly Founder[],
): Promise<void> {
  await writePrivate(join(directory, FILE), JSON.stringify(founders));
}
