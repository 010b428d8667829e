import { hash } from "node:crypto";
import * as v from "valibot";
import { dataViewOf, decodeJson, encodeJson, formatTimeLeft } from "../../../base/mod.ts";
import {
  ArchiveDamage,
  backupKeys,
  type BaseBackup,
  type ObjectStore,
  readAnyCopy,
  readObject,
} from "../archive/mod.ts";
import type { ConfigVersion } from "../../cluster/mod.ts";
import { type BackupListing, CLOCK, type Piece } from "../../instance/mod.ts";

/** Everything about a backup but its files' content. It lists all files, also those without a change. */
export interface BackupManifest extends BackupListing {
  readonly major: number;
  readonly superuser: string;
  readonly hasChecksums: boolean;
  /** By directory name, the transaction that last changed a database's row in `pg_database`. */
  readonly databases: Readonly<Record<string, string>>;
  /** By directory name, so that one database can be restored alone. */
  readonly databaseNames: Readonly<Record<string, string>>;
  /** The cluster's parameters and pg_hba rules, for the cluster that is bootstrapped from it. */
  readonly config: Pick<ConfigVersion, "parameters" | "hba"> | null;
  /** The text of `backup_label`. */
  readonly label: string;
  readonly parts: number;
}

const COUNT = v.pipe(v.number(), v.safeInteger(), v.minValue(0));
const MANIFEST = v.pipe(
  v.string(),
  v.parseJson(),
  v.object({
    directories: v.array(v.string()),
    tablespaces: v.array(v.object({ path: v.string(), location: v.string() })),
    files: v.array(v.object({ path: v.string(), bytes: COUNT })),
    major: COUNT,
    superuser: v.string(),
    hasChecksums: v.boolean(),
    databases: v.record(v.string(), v.string()),
    databaseNames: v.record(v.string(), v.string()),
    config: v.nullable(v.object({
      parameters: v.record(v.string(), v.string()),
      hba: v.array(v.object({ name: v.string(), rule: v.string() })),
    })),
    label: v.string(),
    parts: COUNT,
  }),
);

/** Stores a backup's manifest twice, since no part is of use without it. Returns its digest for the catalog. */
export async function createManifest(store: ObjectStore, id: string, manifest: BackupManifest): Promise<string> {
  const bytes = encodeJson(manifest);
  await store.create(backupKeys(id).manifest, bytes);
  await store.create(backupKeys(id).manifestCopy, bytes);
  return hash("sha256", bytes);
}

/** Reads the manifest that a backup's entry in the catalog names, or its copy if it is missing or damaged. */
export async function readManifest(
  store: ObjectStore,
  { id, manifestDigest }: Pick<BaseBackup, "id" | "manifestDigest">,
): Promise<BackupManifest> {
  const { manifest, manifestCopy } = backupKeys(id);
  return await readAnyCopy([manifest, manifestCopy], (key) => readManifestAt(store, key, manifestDigest));
}

async function readManifestAt(store: ObjectStore, key: string, manifestDigest: string): Promise<BackupManifest> {
  const bytes = await readObject(store, key);
  if (hash("sha256", bytes) !== manifestDigest) {
    throw new ArchiveDamage(
      `The object ${key} is not the one in the catalog, so it may be forged. Find out who writes to the target, and make a full backup`,
    );
  }
  const { success, output } = v.safeParse(MANIFEST, new TextDecoder().decode(bytes));
  if (success) return output;
  throw new Error(`The object ${key} is no manifest that this pgraft knows: upgrade, or use another backup`);
}

/** Receives what long work does now. A text may end with a percentage, and the time left. */
export type BackupProgress = (text: string) => void;

/** Bytes of a file in a part. */
export type PartPiece = readonly [path: string, offset: number, length: number];

/**
 * A part is the bytes of its pieces, their list as JSON, and the length of that list. The buffer must have the room.
 */
export function encodePart(
  buffer: Uint8Array<ArrayBuffer>,
  dataBytes: number,
  pieces: readonly PartPiece[],
): Uint8Array<ArrayBuffer> {
  const index = encodeJson(pieces);
  buffer.set(index, dataBytes);
  new DataView(buffer.buffer).setUint32(dataBytes + index.length, index.length);
  return buffer.subarray(0, dataBytes + index.length + 4);
}

/** Returns the pieces of a part. */
export function decodePart(part: Uint8Array): Piece[] {
  const indexBytes = dataViewOf(part).getUint32(part.length - 4);
  const pieces = decodeJson<PartPiece[]>(part.subarray(-4 - indexBytes, -4));
  let at = 0;
  return pieces.map(([path, offset, length]) => ({ path, offset, data: part.subarray(at, at += length) }));
}

/** Formats a share for {@linkcode BackupProgress}, in steps of 10 %, because each new text is a line on a terminal. */
export function percentOf(done: number, total: number): string {
  return `${10 * Math.floor(10 * Math.max(0, done) / Math.max(1, done, total))} %`;
}

/** An earlier estimate would mostly measure the start. */
const ESTIMATE_AFTER_MS = 3000;
/** Within a step of 10 %, the estimate is renewed this often. */
const ESTIMATE_INTERVAL_MS = 60_000;

/** Reports work like `Copying, 40 %, 3 min left`. The returned function takes each amount that is done. */
export function startProgress(
  what: string,
  total: number,
  onProgress: BackupProgress,
  doneBefore = 0,
): (amount: number) => void {
  const startMs = CLOCK.nowMs();
  let done = doneBefore;
  let last = { share: "", atMs: 0 };
  const advance = (amount: number): void => {
    done += amount;
    const elapsedMs = CLOCK.nowMs() - startMs;
    const share = percentOf(done, total);
    if (share === last.share && elapsedMs - last.atMs < ESTIMATE_INTERVAL_MS) return;
    last = { share, atMs: elapsedMs };
    const left = elapsedMs >= ESTIMATE_AFTER_MS && done > doneBefore && done < total
      ? `, ${formatTimeLeft(elapsedMs * (total - done) / (done - doneBefore))} left`
      : "";
    onProgress(`${what}, ${share}${left}`);
  };
  advance(0);
  return advance;
}
