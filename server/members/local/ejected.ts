/**
 * The marker file of `pgraft eject`. An ejected database belongs to the operator and may be in use, so neither the node
 * nor a local command may touch it.
 *
 * @module
 */
import { join } from "node:path";
import { pathExists, readTextFileIfExists, writePrivateFile } from "../../../base/mod.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";

export const EJECTED_FILE = "ejected";

/** How far `pgraft eject` has come. Once it is done, the database is the operator's. */
export type EjectionStage = "begun" | "done";

/** Returns null if the node was not ejected. */
export async function readEjectionStage({ node }: NodeConfig): Promise<EjectionStage | null> {
  const text = await readTextFileIfExists(join(node.dataDir, EJECTED_FILE));
  if (text === null) return null;
  // Unrecognized content counts as done, the stage in which pgraft leaves the database alone.
  return text.trim() === "begun" ? "begun" : "done";
}

export async function writeEjectionStage({ node }: NodeConfig, stage: EjectionStage): Promise<void> {
  await writePrivateFile(join(node.dataDir, EJECTED_FILE), `${stage}\n`);
}

function rejoinHint({ postgresql }: NodeConfig): string {
  return `To reuse this host as a new node, stop PostgreSQL, move ${postgresql.dataDir} elsewhere, and run pgraft ` +
    "init --replace or pgraft rejoin";
}

/** Refuses to act as the member that an ejected node was. */
export async function refuseEjectedNode(config: NodeConfig): Promise<void> {
  const { name } = config.node;
  const { dataDir } = config.postgresql;
  const stage = await readEjectionStage(config);
  if (stage === null) return;
  if (stage === "begun") throw new Error(`The ejection of ${name} did not finish: run pgraft eject again`);
  throw new Error(
    `${name} was ejected, and pgraft no longer manages the database in ${dataDir}. Disable the pgraft service. ` +
      rejoinHint(config),
  );
}

/** Refuses to create a new member where an ejected database is. It opens no file, so root may call it. */
export async function refuseEjectedDatabase(config: NodeConfig): Promise<void> {
  const { dataDir } = config.postgresql;
  if (!await pathExists(join(config.node.dataDir, EJECTED_FILE))) return;
  // Once the operator has moved the database away, the machine can be reused.
  if (!await pathExists(join(dataDir, "PG_VERSION"))) return;
  throw new Error(`The database in ${dataDir} was ejected, and may be in use. ${rejoinHint(config)}`);
}
