import { join } from "node:path";
import { readControl } from "./control_file.ts";
import { freeBytesAt } from "./disk.ts";
import type { InstanceContext } from "./instance_context.ts";
import { listWalFiles } from "./wal_segments.ts";

const MB = 2 ** 20;

/** For a directory that can't be measured yet. */
const FALLBACK_BYTES = 1024 * MB;

/** PostgreSQL removes WAL only at a checkpoint, so this much must stay free for the WAL until then. */
const MARGIN_BYTES = 2048 * MB;

/** A smaller change of the limit is not worth a reload. */
const TOLERANCE = 0.1;

/**
 * How much WAL slots may keep (R41): half of the room, and nearly all of it for a standby that commits depend on.
 *
 * @param roomBytes The free space of the disk, plus the WAL on it.
 * @param neededBytes How far the standbys that commits depend on are behind.
 */
export function retentionBytes(roomBytes: number, neededBytes: number): number {
  const half = roomBytes / 2;
  return neededBytes < half / 2
    ? half
    : Math.max(half, Math.min(0.9 * roomBytes, roomBytes - MARGIN_BYTES));
}

async function measureRoom(dataDir: string): Promise<number | null> {
  try {
    const control = await readControl(dataDir);
    if (typeof control === "string") return null;
    const files = await listWalFiles(dataDir, /^[0-9A-F]{24}$/);
    return await freeBytesAt(join(dataDir, "pg_wal")) +
      files.length * control.segmentBytes;
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return null;
    throw error;
  }
}

/** Measures the disk, and returns whether the limit has changed. */
export async function measureRetention(
  { dataDir, retention }: InstanceContext,
  neededBytes: number,
): Promise<boolean> {
  const roomBytes = await measureRoom(dataDir);
  if (roomBytes === null) return false;
  const bytes = retentionBytes(roomBytes, neededBytes);
  const former = retention.bytes;
  if (former !== null && Math.abs(bytes - former) < TOLERANCE * former) {
    return false;
  }
  retention.bytes = bytes;
  return true;
}

/** The default of `max_slot_wal_keep_size`. */
export async function retentionSetting(
  context: InstanceContext,
): Promise<[string, string]> {
  if (context.retention.bytes === null) await measureRetention(context, 0);
  const bytes = context.retention.bytes ?? FALLBACK_BYTES;
  return ["max_slot_wal_keep_size", `${Math.floor(bytes / MB)}MB`];
}
