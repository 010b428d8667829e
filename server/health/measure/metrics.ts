/**
 * The Prometheus gauges for a node's certificates, disks, connections and replication slots. They read the values that
 * meter.ts has cached, and do no I/O.
 *
 * @module
 */
import { type CollectedMetric, gaugeOf, labelledSample } from "../../platform/observe/metrics.ts";
import type { CertificateFacts, Measured } from "./facts.ts";
import type { SlotFacts } from "./server_facts.ts";

export const CERTIFICATE_GAUGE = gaugeOf<readonly CertificateFacts[]>(
  "pgraft_certificate_expiry_timestamp_seconds",
  "When the certificate in use or one of its issuers expires, as a Unix time, by server: api, peers or postgresql",
  (certificates) => certificates.map(({ server, expiresAtMs }) => ({ labels: { server }, value: expiresAtMs / 1000 })),
);

type Gauge = CollectedMetric<Pick<Measured, "disks" | "server" | "isRaftDiskFull">>;

/** Reads one sample for each directory whose disk could be measured. */
function perDisk(field: "freeBytes" | "sizeBytes"): Gauge["read"] {
  return ({ disks }) =>
    disks.flatMap(({ directory, usage }) => labelledSample("directory", directory, usage?.[field] ?? null));
}

/** Reads one sample for each permanent replication slot. */
function perSlot(read: (slot: SlotFacts) => number): Gauge["read"] {
  return ({ server }) => {
    if (!server) return null;
    const permanentSlots = server.slots.filter((slot) => !slot.isTemporary);
    return permanentSlots.map((slot) => ({ labels: { slot: slot.name }, value: read(slot) }));
  };
}

/** The disk and PostgreSQL gauges. The latter are omitted while the server cannot be queried. */
export const GAUGES: readonly Gauge[] = [
  gaugeOf("pgraft_disk_free_bytes", "Free space by directory: node, postgresql or wal", perDisk("freeBytes")),
  gaugeOf("pgraft_disk_size_bytes", "Size of the file system by directory", perDisk("sizeBytes")),
  gaugeOf(
    "pgraft_disk_full",
    "Whether writes to the Raft log are blocked by a full disk",
    ({ isRaftDiskFull }) => Number(isRaftDiskFull),
  ),
  gaugeOf(
    "pgraft_postgresql_connections",
    "Client sessions of this node's PostgreSQL, including pgraft's own",
    ({ server }) => server?.connections ?? null,
  ),
  gaugeOf(
    "pgraft_postgresql_connection_limit",
    "max_connections minus the reserved connections",
    ({ server }) => server?.connectionLimit ?? null,
  ),
  gaugeOf(
    "pgraft_postgresql_slot_active",
    "Whether the replication slot is in use",
    perSlot(({ active }) => Number(active)),
  ),
  gaugeOf(
    "pgraft_postgresql_slot_retained_bytes",
    "WAL retained by the replication slot on this node",
    perSlot((slot) => slot.retained_bytes),
  ),
  gaugeOf(
    "pgraft_postgresql_slot_lost",
    "Whether PostgreSQL has removed WAL that the replication slot needs",
    perSlot((slot) => Number(slot.wal_status === "lost")),
  ),
];
