import { join } from "node:path";
import { readTextFileIfExists } from "../../base/mod.ts";
import { writeDurably } from "./files.ts";

/** In the data directory, so that one rename puts the data and its origin in place. */
const FILE = "pgraft_upgrade.json";

/** Which database pg_upgrade read, and when. */
export interface UpgradeMark {
  /** The old system identifier. */
  readonly systemId: string;
  /** The epoch in which the old server was the primary. */
  readonly epoch: number;
  /** When the old server was stopped, in milliseconds since 1970. */
  readonly stoppedAtMs: number;
  /** When pg_upgrade ended. */
  readonly upgradedAtMs: number;
}

/** Records the origin of an upgraded data directory. */
export async function writeUpgradeMark(
  dataDir: string,
  mark: UpgradeMark,
): Promise<void> {
  await writeDurably(join(dataDir, FILE), `${JSON.stringify(mark)}\n`);
}

/** Reads the origin of a data directory; null if it was never upgraded. */
export async function readUpgradeMark(
  dataDir: string,
): Promise<UpgradeMark | null> {
  const text = await readTextFileIfExists(join(dataDir, FILE));
  return text === null ? null : JSON.parse(text);
}
