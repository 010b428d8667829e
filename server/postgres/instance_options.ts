import { join } from "node:path";
import {
  formatHba,
  type HbaOptions,
  type InstanceOptions,
} from "../../pg/instance/mod.ts";
import type { NodeConfig } from "../config/mod.ts";

/**
 * Builds the options of a node's PostgreSQL instance.
 *
 * @param config The node's configuration.
 * @param found The binaries and the logger.
 * @returns The options of its instance.
 */
export function instanceOptions(
  config: NodeConfig,
  found: Pick<InstanceOptions, "binaries" | "log">,
): InstanceOptions {
  const { postgresql, cluster, node } = config;
  return {
    ...found,
    ...hbaOptions(config),
    dataDir: postgresql.dataDir,
    runDir: join(node.dataDir, "run"),
    listen: postgresql.listen,
    hasPublicSocket: postgresql.publicSocket,
    clusterName: cluster.name,
    serverLog: {
      maxBytes: postgresql.serverLogSize,
      files: postgresql.serverLogFiles,
    },
    parameters: postgresql.parameters,
  };
}

/** Extracts the settings that determine pg_hba.conf. */
export function hbaOptions({ postgresql }: NodeConfig): HbaOptions {
  return {
    superuser: postgresql.superuser,
    replicationUser: "pgraft_replication",
    tls: postgresCertificatesOf(postgresql),
    hbaRules: postgresql.hba,
  };
}

/** Returns the pg_hba.conf of an open server, and the privileged roles that the router guards. */
export function routerAccessOf(config: NodeConfig): {
  readonly hba: string;
  readonly guarded: readonly string[];
  readonly ownHba: string;
} {
  const options = hbaOptions(config);
  return {
    ownHba: formatHba({ ...options, hbaRules: [] }, "open"),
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
