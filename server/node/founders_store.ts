import { join } from "node:path";
import { readTextFileIfExists, writePrivateFile } from "../../base/mod.ts";
import type { Founder } from "../peers/mod.ts";

/** Lists the founding members. It is kept beside the log for founders that ask later. */
const FILE = "founding.json";

/** Reads the founding members; null if this directory took no part in the bootstrap. */
export async function loadFounders(
  directory: string,
): Promise<readonly Founder[] | null> {
  const text = await readTextFileIfExists(join(directory, FILE));
  return text === null ? null : JSON.parse(text);
}

/** Writes the founding members durably. Call it before the first log entry is written. */
export async function saveFounders(
  directory: string,
  founders: readonly Founder[],
): Promise<void> {
  await writePrivateFile(join(directory, FILE), JSON.stringify(founders));
}
