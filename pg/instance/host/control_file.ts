/**
 * Parses `global/pg_control`, which tells a data directory's state even when no server runs. The layout is
 * ControlFileData in PostgreSQL's pg_control.h, on 64-bit little-endian platforms.
 *
 * @module
 */
import { join } from "node:path";
import { dataViewOf, type Lsn, type Result } from "../../../base/mod.ts";
import { crc32c } from "./crc32c.ts";
import { CONTROL_FILE } from "./layout.ts";

const LITTLE_ENDIAN = true;

/** The offsets of fields that are the same in all supported versions. */
const OFFSETS = {
  systemId: 0,
  formatVersion: 8,
  catalogVersion: 12,
  state: 16,
  checkpointLsn: 32,
  redoLsn: 40,
  timeline: 48,
};

/** The offsets in PostgreSQL 14 of fields that later versions move by {@linkcode Layout.shift}. */
const SHIFTED_OFFSETS = { minRecoveryLsn: 136, minRecoveryTimeline: 144, backupStartLsn: 152, walLogHints: 176 };

/** The settings that must be at least as high on a standby as on its primary. {@linkcode Layout.shift} applies. */
const STANDBY_LIMIT_OFFSETS: readonly (readonly [string, number])[] = [
  ["max_connections", 180],
  ["max_worker_processes", 184],
  ["max_wal_senders", 188],
  ["max_prepared_transactions", 192],
  ["max_locks_per_transaction", 196],
];

/** The names of the limits that a standby must at least match. */
export const STANDBY_LIMIT_NAMES: readonly string[] = STANDBY_LIMIT_OFFSETS.map(([name]) => name);

/** The end of the longest layout. PostgreSQL pads the file to 8 kB. */
const MIN_BYTES = 312;

/** A running server may write the file during a read, so reads are retried. */
const MAX_READS = 5;

/** The fields of pg_control that pgraft uses. */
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
  /** The primary's values of the limits that a standby must at least match. */
  readonly standbyLimits: ReadonlyMap<string, number>;
}

/** The last WAL record of a primary that was shut down cleanly. */
export type ShutdownCheckpoint = Pick<ControlData, "systemId" | "timeline" | "checkpointLsn">;

/** The cluster states, as pg_controldata prints them. The index is the value of PostgreSQL's DBState enum. */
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

/** The layout of each PG_CONTROL_VERSION. PostgreSQL 14 to 16 share 1300. */
const LAYOUTS: ReadonlyMap<number, Layout> = new Map([
  [1300, { shift: 0, segmentBytesAt: 228, checksumsAt: 252, crcAt: 288 }],
  [1700, { shift: 0, segmentBytesAt: 228, checksumsAt: 252, crcAt: 288 }],
  [1800, { shift: 0, segmentBytesAt: 228, checksumsAt: 252, crcAt: 292 }],
  [1905, { shift: 8, segmentBytesAt: 240, checksumsAt: 268, crcAt: 308 }],
]);

/** Parses pg_control, or returns why it is invalid. */
export function parseControl(bytes: Uint8Array): Result<ControlData> {
  if (bytes.length < MIN_BYTES) return { ok: false, reason: `file is too short (${bytes.length} bytes)` };
  const view = dataViewOf(bytes);
  const version = view.getUint32(OFFSETS.formatVersion, LITTLE_ENDIAN);
  const layout = LAYOUTS.get(version);
  if (layout === undefined) return { ok: false, reason: `unsupported format version ${version}` };

  const { shift, segmentBytesAt, checksumsAt, crcAt } = layout;
  if (crc32c(bytes.subarray(0, crcAt)) !== view.getUint32(crcAt, LITTLE_ENDIAN)) {
    return { ok: false, reason: "checksum mismatch" };
  }

  const controlState = STATES[view.getUint32(OFFSETS.state, LITTLE_ENDIAN)];
  if (controlState === undefined) return { ok: false, reason: "unrecognized cluster state" };
  const lsn = (offset: number): Lsn => Number(view.getBigUint64(offset, LITTLE_ENDIAN));
  const value: ControlData = {
    systemId: view.getBigUint64(OFFSETS.systemId, LITTLE_ENDIAN).toString(),
    controlState,
    timeline: view.getUint32(OFFSETS.timeline, LITTLE_ENDIAN),
    checkpointLsn: lsn(OFFSETS.checkpointLsn),
    redoLsn: lsn(OFFSETS.redoLsn),
    minRecoveryLsn: lsn(SHIFTED_OFFSETS.minRecoveryLsn + shift),
    minRecoveryTimeline: view.getUint32(SHIFTED_OFFSETS.minRecoveryTimeline + shift, LITTLE_ENDIAN),
    backupStartLsn: lsn(SHIFTED_OFFSETS.backupStartLsn + shift),
    segmentBytes: view.getUint32(segmentBytesAt, LITTLE_ENDIAN),
    walLogHints: view.getUint8(SHIFTED_OFFSETS.walLogHints + shift) !== 0,
    hasChecksums: view.getUint32(checksumsAt, LITTLE_ENDIAN) === 1,
    standbyLimits: new Map(
      STANDBY_LIMIT_OFFSETS.map(([name, offset]) => [name, view.getInt32(offset + shift, LITTLE_ENDIAN)]),
    ),
  };
  return { ok: true, value };
}

/** Reads the catalog version, which is part of the name of the server's directory in each tablespace. */
export async function readCatalogVersion(dataDir: string): Promise<number> {
  const bytes = await Deno.readFile(join(dataDir, CONTROL_FILE));
  return dataViewOf(bytes).getUint32(OFFSETS.catalogVersion, LITTLE_ENDIAN);
}

/** Reads a data directory's pg_control, even while the server runs, or returns why it is invalid. */
export async function readControl(dataDir: string, name = "pg_control"): Promise<Result<ControlData>> {
  for (let reads = 1;; reads++) {
    const control = parseControl(await Deno.readFile(join(dataDir, "global", name)));
    if (control.ok || reads >= MAX_READS) return control;
  }
}
