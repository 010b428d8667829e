import { messageOf } from "../../base/mod.ts";
import {
  checkPostgresConfig,
  dataMajor,
  findBinaries,
  InstanceError,
} from "../../pg/instance/mod.ts";
import type { NodeConfig } from "../config/mod.ts";
import { hbaOptions } from "./instance_options.ts";

/** An error in a setting. */
export interface SettingFault {
  /** Such as `postgresql.hba.office`. */
  readonly setting: string;
  readonly message: string;
}

/**
 * Validates the configured parameters and pg_hba rules with PostgreSQL's binaries. Downloads nothing and touches no
 * data.
 *
 * @param config The node's configuration.
 * @returns The rejected settings; empty if PostgreSQL is not managed or not installed yet.
 */
export async function validatePostgresSettings(
  config: NodeConfig,
): Promise<SettingFault[]> {
  const { postgresql } = config;
  const { managed, binDir, version, dataDir, parameters } = postgresql;
  if (!managed) return [];
  try {
    const major = version ??
      (binDir === null ? await dataMajor(dataDir).catch(() => null) : null);
    const faults = await checkPostgresConfig(
      await findBinaries(binDir, major),
      {
        ...hbaOptions(config),
        parameters,
        dataDir,
      },
    );
    return faults.map(({ of, name, why }) => {
      const setting = `postgresql.${of}${name === null ? "" : `.${name}`}`;
      return { setting, message: `${setting} is refused: ${why}` };
    });
  } catch (error) {
    if (!(error instanceof InstanceError)) throw error;
    // PostgreSQL may be installed later, or come from npm.
    if (error.code === "no_binaries" && binDir === null) return [];
    return [{ setting: "postgresql.bin_dir", message: messageOf(error) }];
  }
}
