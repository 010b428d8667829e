/**
 * Opens this node's PostgreSQL instance at startup, without starting the server. Its checks make a wrong setting,
 * an unsafe version or a foreign data directory fail at once, with advice, and before any data is touched.
 *
 * @module
 */
import { join } from "node:path";
import { isLoopback } from "../../../base/mod.ts";
import { isManaged } from "../../../pg/agent/mod.ts";
import {
  type Binaries,
  createInstance,
  endOfLifeWarning,
  type Instance,
  linkTarget,
} from "../../../pg/instance/mod.ts";
import { MajorUpgrade } from "../../../pg/upgrade/mod.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { logger } from "../../platform/observe/logger.ts";
import { findDataBinaries } from "./binaries.ts";
import { instanceOptions } from "./options.ts";
import {
  checkAdoptable,
  refuseForeignData,
  refuseOwnedParameters,
  refuseTakenPort,
  requireDiskSpace,
  requireExecutableHook,
} from "./startup_checks.ts";
import { refuseSyncRace } from "./sync_race.ts";

const LOG = logger("postgresql");

/** The local PostgreSQL, after it passed the startup checks. */
export interface LocalPostgres {
  readonly instance: Instance;
  readonly upgrade: MajorUpgrade;
  readonly binaries: Binaries;
}

/**
 * Finds this node's PostgreSQL and runs the startup checks, before anything is changed.
 *
 * @param makeDirectory Creates the node's directory, which holds the instance's run directory. It is called after the
 * checks that do not need it.
 * @returns The instance; null if PostgreSQL is not managed.
 * @throws {InstanceError} If PostgreSQL cannot be managed, with advice.
 */
export async function findPostgres(
  config: NodeConfig,
  makeDirectory: () => Promise<void>,
): Promise<LocalPostgres | null> {
  const { postgresql, cluster, node } = config;
  if (!postgresql.managed) {
    await makeDirectory();
    return null;
  }

  // Check the settings and the binaries.
  refuseOwnedParameters(postgresql.parameters.keys());
  await requireExecutableHook(postgresql.onRoleChange);
  const binaries = await findDataBinaries(config, makeDirectory);
  refuseSyncRace(binaries.version, cluster.synchronousMode);
  const endOfLife = endOfLifeWarning(binaries.major);
  if (endOfLife !== null) {
    LOG.warning("postgres_end_of_life", "PostgreSQL version has reached end of life", { detail: endOfLife });
  }

  await makeDirectory();
  const { log } = LOG;
  const options = instanceOptions(config, { binaries, log });
  if (!options.tls && !isLoopback(postgresql.advertise.host)) {
    LOG.warning("replication_without_tls", "TLS is not configured for replication", {
      hint: "Set tls_cert, tls_key and tls_ca in [postgresql].",
    });
  }

  // Check the data directory. On a new node it must be empty, or hold the database that is to be adopted.
  const isNew = !await isManaged(join(node.dataDir, "ha"));
  if (isNew && cluster.adopt) await checkAdoptable(options);
  const instance = await createInstance(options);
  if (isNew && !cluster.adopt) await refuseForeignData(instance, postgresql.dataDir);
  if (isNew) await instance.data.walDisk.requireUsable();
  if (postgresql.walDir === null) await warnOfLinkedWal(instance);
  // An existing node must start even if its port is taken or its disk is full: the cluster needs its vote, its router
  // and its report of the cause. It may also free space by deleting a data directory that a clone has replaced.
  if (isNew) await refuseTakenPort(instance, postgresql.listen);
  if (isNew) await requireDiskSpace(instance, postgresql.dataDir);
  return {
    instance,
    upgrade: new MajorUpgrade(instance.data, instance.connections, instance.wal),
    // A major upgrade replaces the binaries while the node runs.
    get binaries(): Binaries {
      return options.binaries;
    },
  };
}

/** Warns of a `pg_wal` symlink that `wal_dir` does not describe, and that a clone would therefore not recreate. */
async function warnOfLinkedWal({ data }: Instance): Promise<void> {
  if (await data.walDisk.isPlaced() && await linkTarget(data.file("pg_wal"))) {
    LOG.warning("wal_symlink_unmanaged", "pg_wal is a symbolic link that a clone would not preserve", {
      hint: "Set wal_dir in [postgresql].",
    });
  }
}
