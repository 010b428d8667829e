import { join } from "node:path";
import { dataViewOf, type Lsn, type Result } from "../../../base/mod.ts";

/** The limits that a standby must at least match, with their offsets in pg_control (T30). */
const LEAST_SETTING_OFFSETS: readonly (readonly [string, number])[] = [
  ["max_connections", 180],
  ["max_worker_processes", 184],
  ["max_wal_senders", 188],
  ["max_prepared_transactions", 192],
  ["max_locks_per_transaction", 196],
];

/** The names of the limits that a standby must at least match. */
export const LEAST_SETTING_NAMES: readonly string[] = LEAST_SETTING_OFFSETS.map(([name]) => name);

/** The end of the longest layout. PostgreSQL pads the file to 8 kB. */
const MIN_BYTES = 312;

/** A running server may write the file during a read, so reads are retried. */
const MAX_READS = 5;

const POLYNOMIAL = 0x82f63b78;

/** Eight tables of 256 entries, so that eight bytes take one step ("slicing-by-8"). */
const TABLES = new Int32Array(8 * 256);

export interface ControlData {
  /** Decimal, as PostgreSQL writes it. */
  readonly systemId: string;
  /** The cluster state. */
  readonly controlState: typeof STATES[number];
  /** The timeline of the last checkpoint; the server may be on a later one. */
  readonly timeline: number;
  /** The LSN of the last checkpoint. */
  readonly checkpointLsn: Lsn;
  /** Where the replay of that checkpoint begins. */
  readonly redoLsn: Lsn;
  /** How far recovery must go before the data is consistent. */
  readonly minRecoveryLsn: Lsn;
  /** The timeline of that position; 0 when there is none. */
  readonly minRecoveryTimeline: number;
  /** Where a base backup or a rewind began, until recovery has reached its end; else 0. */
  readonly backupStartLsn: Lsn;
  /** The WAL segment size. */
  readonly segmentBytes: number;
  /** Whether data pages carry checksums. */
  readonly hasChecksums: boolean;
  /** Whether hint bits are logged, as pg_rewind needs where there are no checksums. */
  readonly walLogHints: boolean;
  /** The primary's values of the limits that a standby must at least match (T30). */
  readonly leastSettings: ReadonlyMap<string, number>;
}

/** The last WAL record of a primary that was shut down cleanly. */
export type ShutdownCheckpoint = Pick<ControlData, "systemId" | "timeline" | "checkpointLsn">;

/** The cluster states, as pg_controldata prints them. */
const STATES = [
  "starting up",
  "shut down",
  "shut down in recovery",
  "shutting down",
  "in crash recovery",
  "in archive recovery",
  "in production",
] as const;

/** Where a format of pg_control has the fields that move between versions. */
interface Layout {
  /** The offset of the fields between the checkpoint and the limits, relative to version 14. */
  readonly shift: number;
  readonly segmentBytesAt: number;
  readonly checksumsAt: number;
  readonly crcAt: number;
}

const LAYOUTS: ReadonlyMap<number, Layout> = new Map([
  [1300, { shift: 0, segmentBytesAt: 228, checksumsAt: 252, crcAt: 288 }],
  [1700, { shift: 0, segmentBytesAt: 228, checksumsAt: 252, crcAt: 288 }],
  [1800, { shift: 0, segmentBytesAt: 228, checksumsAt: 252, crcAt: 292 }],
  [1905, { shift: 8, segmentBytesAt: 240, checksumsAt: 268, crcAt: 308 }],
]);

/** Parses pg_control, or returns why it is invalid. */
export function parseControl(bytes: Uint8Array): Result<ControlData> {
  if (bytes.length < MIN_BYTES) return { ok: false, reason: `it has ${bytes.length} bytes only` };
  const view = dataViewOf(bytes);
  const version = view.getUint32(8, true);
  const layout = LAYOUTS.get(version);
  if (layout === undefined) return { ok: false, reason: `it has format ${version}, which is not known` };
  const { shift, segmentBytesAt, checksumsAt, crcAt } = layout;
  if (crc32c(bytes.subarray(0, crcAt)) !== view.getUint32(crcAt, true)) {
    return { ok: false, reason: "its checksum is wrong" };
  }
  const controlState = STATES[view.getUint32(16, true)];
  if (controlState === undefined) return { ok: false, reason: "its state is not known" };
  const lsn = (at: number): Lsn => Number(view.getBigUint64(at, true));
  const value: ControlData = {
    systemId: view.getBigUint64(0, true).toString(),
    controlState,
    timeline: view.getUint32(48, true),
    checkpointLsn: lsn(32),
    redoLsn: lsn(40),
    minRecoveryLsn: lsn(136 + shift),
    minRecoveryTimeline: view.getUint32(144 + shift, true),
    backupStartLsn: lsn(152 + shift),
    segmentBytes: view.getUint32(segmentBytesAt, true),
    walLogHints: view.getUint8(176 + shift) !== 0,
    hasChecksums: view.getUint32(checksumsAt, true) === 1,
    leastSettings: new Map(LEAST_SETTING_OFFSETS.map(([name, at]) => [name, view.getInt32(at + shift, true)])),
  };
  return { ok: true, value };
}

/** The number in the name of a server's directory in each tablespace. */
export async function readCatalogVersion(dataDir: string): Promise<number> {
  const { buffer, byteOffset } = await Deno.readFile(join(dataDir, "global/pg_control"));
  return new DataView(buffer, byteOffset).getUint32(12, true);
}

/** Reads a data directory's pg_control, even while the server runs, or returns why it is invalid. */
export async function readControl(dataDir: string, name = "pg_control"): Promise<Result<ControlData>> {
  for (let reads = 1;; reads++) {
    const control = parseControl(await Deno.readFile(join(dataDir, "global", name)));
    if (control.ok || reads >= MAX_READS) return control;
  }
}

for (let at = 0; at < TABLES.length; at++) {
  let crc = at < 256 ? at : entry(at - 256);
  for (let bit = 0; bit < 8; bit++) crc = (crc & 1) === 1 ? (crc >>> 1) ^ POLYNOMIAL : crc >>> 1;
  TABLES[at] = crc;
}

function entry(at: number): number {
  return TABLES[at] ?? 0;
}

/** Extends a CRC-32C over a range of bytes. The initial value is 0. */
export function extendCrc32c(former: number, view: DataView, start: number, end: number): number {
  let crc = ~former;
  let at = start;
  for (; at + 8 <= end; at += 8) {
    const low = crc ^ view.getInt32(at, true);
    const high = view.getInt32(at + 4, true);
    crc = entry(0x700 + (low & 0xff)) ^ entry(0x600 + ((low >>> 8) & 0xff)) ^ entry(0x500 + ((low >>> 16) & 0xff)) ^
      entry(0x400 + (low >>> 24)) ^ entry(0x300 + (high & 0xff)) ^ entry(0x200 + ((high >>> 8) & 0xff)) ^
      entry(0x100 + ((high >>> 16) & 0xff)) ^ entry(high >>> 24);
  }
  for (; at < end; at++) crc = entry((crc ^ view.getUint8(at)) & 0xff) ^ (crc >>> 8);
  return ~crc >>> 0;
}

/** CRC-32C, the checksum that PostgreSQL uses. */
export function crc32c({ buffer, byteOffset, length }: Uint8Array): number {
  return extendCrc32c(0, new DataView(buffer, byteOffset, length), 0, length);
}
