/**
 * Carries over the parameters of a database that another image has created. The cluster's configuration overrides some
 * parameters, so their values in the database's own files would otherwise be lost.
 *
 * @module
 */
import { join } from "node:path";
import { readTextFileIfExists, writePrivateFile } from "../../base/mod.ts";
import { findBinaries, showSetting } from "../../pg/instance/mod.ts";
import { hasStartedBefore, type VolumeLayout } from "./volume.ts";

/** Holds the original values. Once the node has started, the database's own files report pgraft's values instead. */
const ADOPTED_PARAMETERS_FILE = "adopted_parameters.json";
/** The parameters in which the cluster overrides a database's own files, with PostgreSQL's defaults. */
const OVERRIDDEN_PARAMETERS = {
  wal_level: "replica",
  max_connections: "100",
  max_worker_processes: "8",
  max_wal_senders: "10",
  max_replication_slots: "10",
  max_prepared_transactions: "0",
  max_locks_per_transaction: "64",
  superuser_reserved_connections: "3",
  authentication_timeout: "60",
  wal_keep_size: "0",
  max_slot_wal_keep_size: "-1",
  hot_standby_feedback: "off",
  log_destination: "stderr",
};

/**
 * Returns the settings that preserve an adopted database's non-default parameters. Before the node's first start, they
 * are read from the database and saved. Every later call returns the saved values.
 */
export async function preserveAdoptedParameters(
  { nodeDir, dataDir, major }: VolumeLayout,
): Promise<Record<string, string>> {
  const file = join(nodeDir, ADOPTED_PARAMETERS_FILE);
  if (await hasStartedBefore({ nodeDir })) return JSON.parse(await readTextFileIfExists(file) ?? "{}");

  const binaries = await findBinaries(null, Number(major));
  const settings: Record<string, string> = {};
  for (const [name, defaultValue] of Object.entries(OVERRIDDEN_PARAMETERS)) {
    // The output is empty if PostgreSQL cannot read its files. The node reports that when it starts.
    const value = (await showSetting(binaries, dataDir, name)).stdout.trim();
    if (value !== "" && value !== defaultValue) settings[`postgresql.parameters.${name}`] = value;
  }
  await writePrivateFile(file, JSON.stringify(settings));
  return settings;
}
