/**
 * Limits on the names and sizes of objects. Others may write to a repository too, so its contents are untrusted input.
 * Every store is wrapped in {@linkcode withOwnObjects}, which filters out foreign names, and the drivers read no more
 * of an object than {@linkcode maxBytesOf} allows.
 *
 * @module
 */
import { ArchiveDamage, type ObjectStore } from "../../../pg/backup/archive/mod.ts";
import { logger } from "../../platform/observe/logger.ts";

const MB = 1024 ** 2;
/** The most that a repository may send for one object or listing. */
export const MAX_TRANSFER_BYTES = 80 * MB;
/** The folder of the short-lived objects with which nodes test a repository. */
export const PROBES_FOLDER = "probes";
/** A listing with more names fails. */
export const MAX_NAMES = 2_000_000;
/** An allowance for an object's framing, and for data that grows when it is compressed. */
const OVERHEAD_BYTES = MB;
const SLOWEST_BYTES_PER_MS = 64;
/** The size limits of objects other than WAL, manifests and the key-value store. */
const MAX_BYTES = { partOrRecord: 16 * MB + OVERHEAD_BYTES, markerOrNotice: MB / 16, metadata: 4 * MB };
/** The kinds of object, by the keys that `pg/backup/archive/layout.ts` and `../repository/marker.ts` give them. */
const KEY_PATTERNS = {
  wal: /(?:^|\/)wal\/[^/]+\/([\dA-F]{16})-([\dA-F]{16})-/,
  manifestOrKv: /\/base\/[^/]+\/(?:manifest|kv)/,
  partOrRecord: /\/(?:base|cluster)\//,
  markerOrNotice: /^(?:pgraft-target|ended)\b/,
};
const MAX_SHOWN_CHARS = 80;
const REPORT_INTERVAL_MS = 3_600_000;

/** A valid key has up to five path segments. None begins with a dot, so a key cannot escape the repository. */
const KEY = /^\w[\w.-]{0,199}(?:\/\w[\w.-]{0,199}){0,4}$/;
/**
 * The names that pgraft creates in a folder: hexadecimal numbers, times and IDs, with an optional one-letter suffix
 * that distinguishes redundant copies, and the names of manifests and key-value snapshots.
 */
const OWN_NAME = /^(?:[\dA-Fa-f][\dA-Fa-f.-]{0,199}(?:\.[a-z])?|manifest(?:\.copy)?|kv[\d-]{0,40})$/;

const LOG = logger("backup");

/** Returns how long a transfer takes on the slowest supported link. Drivers add this to their timeouts. */
export function slowestTransferMs(sizeBytes: number): number {
  return Math.ceil(sizeBytes / SLOWEST_BYTES_PER_MS);
}

/** Returns the size limit of an object. That of a WAL object follows from the LSN range in its key. */
export function maxBytesOf(key: string): number {
  const [, start, end] = KEY_PATTERNS.wal.exec(key) ?? [];
  if (start && end) {
    const walBytes = parseInt(end, 16) - parseInt(start, 16);
    return Math.min(MAX_TRANSFER_BYTES, walBytes + OVERHEAD_BYTES);
  }
  // The order matters: these keys are under `base/`, so they also match the next pattern.
  if (KEY_PATTERNS.manifestOrKv.test(key)) return MAX_TRANSFER_BYTES;
  if (KEY_PATTERNS.partOrRecord.test(key)) return MAX_BYTES.partOrRecord;
  if (KEY_PATTERNS.markerOrNotice.test(key)) return MAX_BYTES.markerOrNotice;
  return MAX_BYTES.metadata;
}

/** The error for an object that is larger than {@linkcode maxBytesOf} allows. */
export function oversizedObject(key: string): ArchiveDamage {
  return new ArchiveDamage(
    `${key} is too large: the limit is ${maxBytesOf(key)} bytes. ` +
      "Check who else has write access to the backup repository",
  );
}

/** Wraps a store so that it rejects invalid keys and hides foreign objects. Those are logged, and never deleted. */
export function withOwnObjects(store: ObjectStore, repository: string): ObjectStore {
  let reportedMs = -Infinity;
  const validated = (key: string): string => {
    if (KEY.test(key)) return key;
    throw new ArchiveDamage(`Invalid object name ${printable(key)}. Check who else has write access to ${repository}`);
  };
  return {
    async create(key, bytes): Promise<"created" | "exists"> {
      if (bytes.length > maxBytesOf(validated(key))) throw new Error(`Cannot store ${key}: the object is too large`);
      return await store.create(key, bytes);
    },
    read: async (key) => await store.read(validated(key)),
    remove: async (key) => await store.remove(validated(key)),
    async list(folder): Promise<string[]> {
      const names = await store.list(validated(folder));
      const foreign = names.find((name) => !OWN_NAME.test(name));
      if (foreign === undefined) return names;
      if (performance.now() - reportedMs > REPORT_INTERVAL_MS) {
        reportedMs = performance.now();
        LOG.warning("repository_object_unknown", "Ignoring an unknown object in the backup repository", {
          hint: "Check who has write access to the repository.",
          repository,
          folder,
          name: printable(foreign),
        });
      }
      return names.filter((name) => OWN_NAME.test(name));
    },
  };
}

/** Makes an untrusted name safe for logs and terminals. */
function printable(name: string): string {
  return name.slice(0, MAX_SHOWN_CHARS).replaceAll(/[^ -~]/g, "?");
}
