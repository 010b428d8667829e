import type { CollectedMetric, MetricRegistry } from "./metric_registry.ts";

/** The file system of one directory. */
export interface DiskUsage {
  /** `node`, `postgresql` or `wal`. */
  readonly directory: string;
  readonly freeBytes: number;
  readonly sizeBytes: number;
}

/** One replication slot. */
export interface SlotUsage {
  readonly name: string;
  readonly isActive: boolean;
  readonly isLost: boolean;
  readonly retainedBytes: number;
}

/** The connections and replication slots of a running PostgreSQL. */
export interface PostgresUsage {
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
