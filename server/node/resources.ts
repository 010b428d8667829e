import { X509Certificate } from "node:crypto";
import { statfs } from "node:fs/promises";
import { join } from "node:path";
import type { Clock } from "../../base/mod.ts";
import { type Instance, tlsPaths } from "../../pg/instance/mod.ts";
import type { NodeConfig } from "../config/mod.ts";
import type { DiskUsage, PostgresUsage } from "../observe/mod.ts";
import { queryServerFacts, type ServerFacts } from "../postgres/mod.ts";
import { createMeasurement, MEASURE_TIMEOUT_MS } from "./measurement.ts";

const USAGE = `
select pg_catalog.json_build_object(
  'connections', (select pg_catalog.count(*) from pg_catalog.pg_stat_activity where backend_type = 'client backend'),
  'connectionLimit', pg_catalog.current_setting('max_connections')::int
    - pg_catalog.current_setting('superuser_reserved_connections')::int
    - coalesce(pg_catalog.current_setting('reserved_connections', true)::int, 0),
  'slots', (select coalesce(pg_catalog.json_agg(pg_catalog.json_build_object(
      'name', slot_name, 'isActive', active, 'isLost', coalesce(wal_status = 'lost', false),
      'retainedBytes', greatest(0, case when pg_catalog.pg_is_in_recovery()
        then pg_catalog.pg_last_wal_replay_lsn() else pg_catalog.pg_current_wal_lsn() end - restart_lsn))), '[]')
    from pg_catalog.pg_replication_slots where not temporary))::pg_catalog.text as usage`;

/** Measures disks, PostgreSQL and its certificate when somebody asks. */
export interface ResourceMeter {
  /** Measures again. Never rejects. */
  refresh(): Promise<void>;
  /** Measures only the disks and the certificate again. Never rejects. */
  refreshFiles(): Promise<void>;
  disks(): DiskUsage[];
  postgres(): PostgresUsage | null;
  /** When PostgreSQL's certificate expires; null without TLS. */
  certificateExpiresAt(): Date | null;
  /** Asks PostgreSQL about itself; null unless it serves and answers in time. */
  serverFacts(): Promise<ServerFacts | null>;
}

/**
 * Creates a node's meter.
 *
 * @param config The node's configuration.
 * @param serving Returns the local PostgreSQL if it may be queried now.
 * @param clock The time source.
 */
export function createResourceMeter(
  config: NodeConfig,
  serving: () => Instance | null,
  clock: Clock,
): ResourceMeter {
  const { managed, dataDir } = config.postgresql;
  const disks = Object.entries({
    node: config.node.dataDir,
    ...managed && { postgresql: dataDir, wal: join(dataDir, "pg_wal") },
  }).map(([directory, path]) =>
    createMeasurement(clock, () => measureDisk(directory, path))
  );
  const postgres = createMeasurement(clock, () => queryUsage(serving()));
  const expiry = createMeasurement(clock, () => readExpiry(config));
  const facts = createMeasurement(
    clock,
    () => queryServerFacts(serving(), MEASURE_TIMEOUT_MS),
  );
  const refreshFiles = async (): Promise<void> => {
    await Promise.all([...disks, expiry].map((one) => one.refresh()));
  };
  return {
    async refresh(): Promise<void> {
      await Promise.all([refreshFiles(), postgres.refresh()]);
    },
    refreshFiles,
    disks: () => disks.flatMap((disk) => disk.last() ?? []),
    postgres: postgres.last,
    certificateExpiresAt: expiry.last,
    serverFacts: () => facts.refresh().then(facts.last),
  };
}

async function measureDisk(
  directory: string,
  path: string,
): Promise<DiskUsage> {
  const { bavail, blocks, bsize } = await statfs(path);
  return { directory, freeBytes: bavail * bsize, sizeBytes: blocks * bsize };
}

async function queryUsage(
  instance: Instance | null,
): Promise<PostgresUsage | null> {
  if (instance === null) return null;
  const [row] = await instance.query<{ usage: string }>(USAGE, [], {
    timeoutMs: MEASURE_TIMEOUT_MS,
    connection: "waits",
  });
  return row ? JSON.parse(row.usage) : null;
}

/** Reads PostgreSQL's copy, because the configured file may be a renewal that was refused. */
async function readExpiry(
  { node, postgresql }: NodeConfig,
): Promise<Date | null> {
  if (!postgresql.managed || postgresql.tlsCert === null) return null;
  const { cert } = tlsPaths({ runDir: join(node.dataDir, "run") });
  return new Date(new X509Certificate(await Deno.readTextFile(cert)).validTo);
}
