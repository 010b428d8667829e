/**
 * The names and sizes of pgraft's objects. Others may write to a target too, so every target is used through
 * {@linkcode withOwnObjects}: a foreign name gets no further, and no object is read beyond its size.
 *
 * @module
 */
import { ArchiveDamage, type ObjectStore } from "../../../pg/backup/archive/mod.ts";
import { logger } from "../../platform/observe/logger.ts";

const MB = 1024 ** 2;
/** The most that a target may send for one object or listing. */
export const MAX_TRANSFER_BYTES = 80 * MB;
/** With more, a listing fails. */
export const MAX_NAMES = 2_000_000;
/** What the envelope and a compression that gains nothing may add to an object. */
const OVERHEAD_BYTES = MB;
const MAX_SHOWN_CHARS = 80;
const REPORT_INTERVAL_MS = 3_600_000;

/** Parts of letters, digits and `._-`. None begins with a dot, so none leads out of its folder. */
const KEY = /^\w[\w.-]{0,199}(?:\/\w[\w.-]{0,199}){0,4}$/;
/** Hexadecimal numbers, times and IDs, perhaps with the letter of a copy; and the few names that are words. */
const OWN_NAME = /^(?:[\dA-Fa-f][\dA-Fa-f.-]{0,199}(?:\.[a-z])?|manifest(?:\.copy)?|kv[\d-]{0,40})$/;
/** A draft's name is a time and a random ID. */
const DRAFT_NAME = /^\d{13}-[\da-f-]{36}$/;
const DRAFT_LIFETIME_MS = 3_600_000;

const LOG = logger("backup");

/** How large an object can be, by its key. */
export function maxBytesOf(key: string): number {
  const [, start, end] = /(?:^|\/)wal\/[^/]+\/([\dA-F]{16})-([\dA-F]{16})-/.exec(key) ?? [];
  if (start && end) return Math.min(MAX_TRANSFER_BYTES, parseInt(end, 16) - parseInt(start, 16) + OVERHEAD_BYTES);
  if (/\/base\/[^/]+\/(?:manifest|kv)/.test(key)) return MAX_TRANSFER_BYTES;
  if (/\/(?:base|cluster)\//.test(key)) return 16 * MB + OVERHEAD_BYTES;
  return /^(?:pgraft-target|ended)\b/.test(key) ? MB / 16 : 4 * MB;
}

/** The error for an object that is larger than {@linkcode maxBytesOf} allows. */
export function oversizedObject(key: string): ArchiveDamage {
  return new ArchiveDamage(
    `${key} is too large: it can have ${maxBytesOf(key)} bytes at most. Find out who else writes to the backup target`,
  );
}

/** Whether a name in the folder of drafts is that of one which a node was writing when it died. */
export function isOldDraft(name: string): boolean {
  return DRAFT_NAME.test(name) && Date.now() - parseInt(name, 10) > DRAFT_LIFETIME_MS;
}

/** Lets only pgraft's own names into a store, and out of its listings. Foreign objects are reported, and stay. */
export function withOwnObjects(store: ObjectStore, target: string): ObjectStore {
  let reportedMs = -Infinity;
  const own = (key: string): string => {
    if (KEY.test(key)) return key;
    throw new ArchiveDamage(`${shown(key)} is no name of an object; find out who else writes to ${target}`);
  };
  return {
    async create(key, bytes): Promise<"created" | "exists"> {
      if (bytes.length > maxBytesOf(own(key))) throw new Error(`${key} would be too large to be read again`);
      return await store.create(key, bytes);
    },
    read: async (key) => await store.read(own(key)),
    remove: async (key) => await store.remove(own(key)),
    async list(folder): Promise<string[]> {
      const names = await store.list(own(folder));
      const foreign = names.find((name) => !OWN_NAME.test(name));
      if (foreign === undefined) return names;
      if (performance.now() - reportedMs > REPORT_INTERVAL_MS) {
        reportedMs = performance.now();
        LOG.warning("The backup target has an object that is not pgraft's; it is ignored. Find out who put it there", {
          target,
          folder,
          name: shown(foreign),
        });
      }
      return names.filter((name) => OWN_NAME.test(name));
    },
  };
}

function shown(name: string): string {
  return name.slice(0, MAX_SHOWN_CHARS).replaceAll(/[^ -~]/g, "?");
}
