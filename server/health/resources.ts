import { X509Certificate } from "node:crypto";
import { statfs } from "node:fs/promises";
import { join } from "node:path";
import { type Clock, withTimeout } from "../../base/mod.ts";
import { type Instance, tlsPaths } from "../../pg/instance/mod.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import type {
  CollectedMetric,
  MetricRegistry,
} from "../platform/observe/metrics.ts";
import { queryServerFacts, type ServerFacts } from "./server_facts.ts";

/** Anyone may scrape, so a result is reused for this long. */
export const MEASURE_INTERVAL_MS = 1000;
/** How long a scrape waits. The other metrics matter most when a disk or PostgreSQL hangs. */
export const MEASURE_TIMEOUT_MS = 500;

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

/** A value for the metrics that takes I/O to get. */
interface CachedMeasurement<T> {
  /** Measures again if that is due. Never rejects. */
  refresh(): Promise<void>;
  /** The last result; null if that attempt failed or is overdue. */
  last(): T | null;
}

/** Creates a measurement. One attempt runs at a time, so a hung disk holds one thread and not one per scrape. */
export function createMeasurement<T>(
  clock: Clock,
  measure: () => Promise<T | null>,
): CachedMeasurement<T> {
  let value: T | null = null;
  let dueAtMs = -Infinity;
  let awaited = Promise.resolve();

  async function attempt(): Promise<void> {
    dueAtMs = Infinity;
    value = await measure().catch(() => null);
    dueAtMs = clock.nowMs() + MEASURE_INTERVAL_MS;
  }

  async function attemptInTime(): Promise<void> {
    const limits = { clock, timeoutMs: MEASURE_TIMEOUT_MS };
    if (await withTimeout(attempt(), limits) === null) value = null;
  }

  return {
    refresh(): Promise<void> {
      if (clock.nowMs() >= dueAtMs) awaited = attemptInTime();
      return awaited;
    },
    last: () => value,
  };
}

/** The file system of one directory. */
export interface DiskUsage {
  /** `node`, `postgresql` or `wal`. */
  readonly directory: string;
  readonly freeBytes: number;
  readonly sizeBytes: number;
}

/** One replication slot. */
interface SlotUsage {
  readonly name: string;
  readonly isActive: boolean;
  readonly isLost: boolean;
  readonly retainedBytes: number;
}

/** The connections and replication slots of a running PostgreSQL. */
interface PostgresUsage {
  readonly connections: number;
  /** `max_connections` without the reserved ones. */
  readonly connectionLimit: number;
  readonly slots: readonly SlotUsage[];
}

/** What a node can run out of. Whatever could not be measured is left out. */
export interface NodeResources {
  readonly disks: readonly DiskUsage[];
  readonly isRaftDiskFull: boolean;
  readonly postgres: PostgresUsage | null;
}

type Read = CollectedMetric<NodeResources>["read"];

function perDisk(read: (disk: DiskUsage) => number): Read {
  return ({ disks }) =>
    disks.map((disk) => ({
      labels: { directory: disk.directory },
      value: read(disk),
    }));
}

function perSlot(read: (slot: SlotUsage) => number): Read {
  return ({ postgres }) =>
    postgres?.slots.map((slot) => ({
      labels: { slot: slot.name },
      value: read(slot),
    })) ?? null;
}

const GAUGES: readonly Omit<CollectedMetric<NodeResources>, "type">[] = [
  {
    name: "pgraft_disk_free_bytes",
    help: "Free space by directory: node, postgresql or wal",
    read: perDisk(({ freeBytes }) => freeBytes),
  },
  {
    name: "pgraft_disk_size_bytes",
    help: "Size of the file system by directory",
    read: perDisk(({ sizeBytes }) => sizeBytes),
  },
  {
    name: "pgraft_disk_full",
    help: "Whether writes to the Raft log wait for space",
    read: ({ isRaftDiskFull }) => +isRaftDiskFull,
  },
  {
    name: "pgraft_postgresql_connections",
    help: "Client sessions of this node's PostgreSQL, including pgraft's own",
    read: ({ postgres }) => postgres?.connections ?? null,
  },
  {
    name: "pgraft_postgresql_connection_limit",
    help: "max_connections without the reserved connections",
    read: ({ postgres }) => postgres?.connectionLimit ?? null,
  },
  {
    name: "pgraft_postgresql_slot_active",
    help: "Whether the replication slot is in use",
    read: perSlot(({ isActive }) => +isActive),
  },
  {
    name: "pgraft_postgresql_slot_retained_bytes",
    help: "WAL that the replication slot keeps on this node",
    read: perSlot(({ retainedBytes }) => retainedBytes),
  },
  {
    name: "pgraft_postgresql_slot_lost",
    help: "Whether PostgreSQL has removed WAL that the replication slot needs",
    read: perSlot(({ isLost }) => +isLost),
  },
];

/**
 * Defines the metrics of disks, connections and replication slots.
 *
 * @param registry The registry.
 * @param resources Returns the last measurement; null before there is one.
 */
export function defineResourceMetrics(
  registry: MetricRegistry,
  resources: () => NodeResources | null,
): void {
  registry.read(resources, GAUGES.map((one) => ({ ...one, type: "gauge" })));
}
