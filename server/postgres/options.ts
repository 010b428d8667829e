/**
 * Translates a node's configuration into the options of its PostgreSQL instance, and validates them offline.
 *
 * @module
 */
import { join } from "node:path";
import { messageOf, nullIfSystemError } from "../../base/mod.ts";
import { BACKUP_KEYS_FILE } from "../../pg/backup/archive/mod.ts";
import {
  checkPostgresConfig,
  dataMajor,
  findBinaries,
  type HbaOptions,
  InstanceError,
  type InstanceOptions,
} from "../../pg/instance/mod.ts";
import { configValue, type NodeConfig } from "../platform/config/node_config.ts";
import { KNOWN_SETTINGS } from "../platform/config/setting_names.ts";

/** Builds the options of a node's PostgreSQL instance. */
export function instanceOptions(
  config: NodeConfig,
  runtime: Pick<InstanceOptions, "binaries" | "log">,
): InstanceOptions {
  const { postgresql, cluster, node } = config;
  return {
    ...runtime,
    ...hbaOptions(config),
    dataDir: postgresql.dataDir,
    walDir: postgresql.walDir,
    runDir: join(node.dataDir, "run"),
    secretPaths: secretPathsOf(config),
    listen: postgresql.listen,
    hasPublicSocket: postgresql.publicSocket,
    clusterName: cluster.name,
    passEnvironment: postgresql.passEnvironment,
    serverLog: { maxBytes: postgresql.serverLogSize, files: postgresql.serverLogFiles },
    parameters: postgresql.parameters,
  };
}

/** The node's directory, its backup keys, and the files that its settings name as secrets. */
function secretPathsOf(config: NodeConfig): string[] {
  const { dataDir } = config.node;
  const configured = KNOWN_SETTINGS
    .filter(({ definition }) => definition.isSecretPath)
    .map(({ section, property }) => configValue(config, section, property))
    .filter((path) => typeof path === "string");
  return [dataDir, join(dataDir, BACKUP_KEYS_FILE), ...configured];
}

/** Extracts the settings that determine pg_hba.conf. */
function hbaOptions({ postgresql }: NodeConfig): HbaOptions {
  return {
    superuser: postgresql.superuser,
    replicationUser: "pgraft_replication",
    tls: postgresCertificatesOf(postgresql),
    hbaRules: postgresql.hba,
  };
}

/** Returns the node's own pg_hba rules for clients, and the privileged roles that the router guards. */
export function routerAccessOf(
  config: NodeConfig,
): { readonly hba: string; readonly guarded: readonly string[] } {
  const options = hbaOptions(config);
  return {
    hba: options.hbaRules.map(({ rule }) => rule).join("\n"),
    guarded: [options.superuser, options.replicationUser],
  };
}

/** PostgreSQL's certificate files; null without TLS. All three are set or none. */
export function postgresCertificatesOf(
  { tlsCert, tlsKey, tlsCa }: NodeConfig["postgresql"],
): NonNullable<InstanceOptions["tls"]> | null {
  if (tlsCert === null || tlsKey === null || tlsCa === null) return null;
  return { cert: tlsCert, key: tlsKey, ca: tlsCa };
}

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
 * @returns The rejected settings; empty if PostgreSQL is not managed or not installed yet.
 */
export async function validatePostgresSettings(config: NodeConfig): Promise<SettingFault[]> {
  const { postgresql } = config;
  const { managed, binDir, version, dataDir, parameters } = postgresql;
  if (!managed) return [];
  try {
    // As at startup, existing data selects the version if the configuration does not. If the data is unreadable, any
    // installed version is used; the startup checks report that error.
    let major = version;
    if (major === null && binDir === null) major = await dataMajor(dataDir).catch(nullIfSystemError);
    const faults = await checkPostgresConfig(await findBinaries(binDir, major), {
      ...hbaOptions(config),
      parameters,
      dataDir,
    });
    return faults.map((fault) => {
      const section = `postgresql.${fault.of}`;
      const setting = fault.name === null ? section : `${section}.${fault.name}`;
      return { setting, message: `${setting} is invalid: ${fault.why}` };
    });
  } catch (error) {
    if (!(error instanceof InstanceError)) throw error;

    // PostgreSQL may be installed later, or come from npm.
    if (error.code === "no_binaries" && binDir === null) return [];
    return [{ setting: "postgresql.bin_dir", message: messageOf(error) }];
  }
}
