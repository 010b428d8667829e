import { forEachInParallel, formatLsn, type Lsn, messageOf } from "../../base/mod.ts";
import { backupChain, findBackup } from "./catalog.ts";
import { backupKeys, newestArchivedTimeline, readArchivedHistory, readJsonObject } from "./keys.ts";
import { type BaseBackup, type ObjectStore, timelineEndLsn } from "./types.ts";
import { type ArchivedWal, openArchivedWal, type WalStretch } from "./wal.ts";

const MAX_READS = 8;
const PAGE_BYTES = 8192;
const PAGE_HEADER_BYTES = { short: 24, long: 40 };
const PAGE_FLAGS = { continuesRecord: 1, longHeader: 2 };
const RECORD_HEADER_BYTES = 24;
/** Where a record has its flags, followed by its resource manager. */
const INFO_AT = 16;
/** The bytes that each kind of header between a record's own header and its data takes. */
const DATA_HEADER_BYTES: Readonly<Record<number, number>> = { 255: 2, 254: 5, 253: 3, 252: 5 };
const FIRST_LENGTH_HEADER = 254;

/** Where recovery stops: after the last commit up to a time, or before a position. */
export type RecoveryStop =
  | { readonly kind: "latest" }
  | { readonly kind: "time"; readonly atMs: number }
  | { readonly kind: "lsn"; readonly lsn: Lsn };

/** What an operator asks for. A name is that of a backup, or one given to `pg_create_restore_point()`. */
export type RestoreTarget = RecoveryStop | { readonly kind: "name"; readonly name: string };

/** What an archive holds. It is read from the target alone. */
export interface ArchiveContent {
  readonly store: ObjectStore;
  /** Oldest first. */
  readonly backups: readonly BaseBackup[];
  readonly wal: ArchivedWal;
  /** The entries of the catalog that are not trusted or can't be read, oldest first. */
  readonly refused: readonly { readonly id: string; readonly why: string }[];
}

/** How to reach a state. */
export interface RestorePlan {
  readonly store: ObjectStore;
  readonly backup: BaseBackup;
  /** That backup, after those that it builds on. */
  readonly chain: readonly BaseBackup[];
  readonly wal: ArchivedWal;
  /** The WAL that can be replayed after it. */
  readonly stretch: WalStretch;
  readonly stop: RecoveryStop;
}

/** Reads an archive, on the history of its last primary. Returns null if it has no backup. */
export async function readArchiveContent(store: ObjectStore, segmentBytes: number): Promise<ArchiveContent | null> {
  const backups: BaseBackup[] = [];
  const ids = (await store.list("catalog")).filter((name) => /^[\d-]+$/.test(name));
  const refused: { id: string; why: string }[] = [];
  // One damaged entry must not hide the other backups.
  await forEachInParallel(
    ids,
    MAX_READS,
    (id) =>
      readJsonObject<BaseBackup>(store, backupKeys(id).entry).then(
        (one) => backups.push(one),
        (error) => refused.push({ id, why: messageOf(error) }),
      ),
  );
  refused.sort((a, b) => ids.indexOf(a.id) - ids.indexOf(b.id));
  if (backups.length === 0 && refused.length > 0) throw new Error(refused.at(-1)?.why);
  if (backups.length === 0) return null;
  backups.sort((a, b) => a.timeline - b.timeline || a.endLsn - b.endLsn);
  const history = await readArchivedHistory(store, await newestArchivedTimeline(store));
  return { store, backups, refused, wal: await openArchivedWal(store, history, segmentBytes) };
}

/** One plan for each backup that can be restored, oldest first. */
function plansOf({ store, backups, wal }: ArchiveContent, stop: RecoveryStop): RestorePlan[] {
  return backups.flatMap((backup) => {
    const firstLsn = backup.startLsn - backup.startLsn % wal.segmentBytes;
    const stretch = wal.stretches.find(({ startLsn, endLsn }) => startLsn <= firstLsn && endLsn >= backup.endLsn);
    const chain = backupChain(backups, backup);
    const isOnHistory = backup.endLsn <= timelineEndLsn(wal.history, backup.timeline);
    return stretch && isOnHistory && chain.length > 0 ? [{ store, backup, chain, wal, stretch, stop }] : [];
  });
}

function reachesStop({ backup, stretch, stop }: RestorePlan): boolean {
  if (stop.kind === "time") return backup.endedAtMs <= stop.atMs && stop.atMs <= stretch.atMs;
  return stop.kind === "latest" || backup.endLsn <= stop.lsn && stop.lsn <= stretch.endLsn;
}

/** Chooses the newest backup from which the target can be reached; null if there is none. */
export async function planRestore(content: ArchiveContent, target: RestoreTarget): Promise<RestorePlan | null> {
  if (target.kind !== "name") return plansOf(content, target).findLast(reachesStop) ?? null;
  const named = findBackup(content.backups, target.name);
  if (!named) return await planRestorePoint(content, target.name);
  const { store } = content;
  const wal = await openArchivedWal(store, await readArchivedHistory(store, named.timeline), content.wal.segmentBytes);
  return plansOf({ ...content, wal }, { kind: "lsn", lsn: named.endLsn }).find(({ backup }) => backup === named) ??
    null;
}

/** Reads the WAL after each backup, the newest first, to find the last restore point of that name. */
async function planRestorePoint(content: ArchiveContent, name: string): Promise<RestorePlan | null> {
  const { segmentBytes, readSegment } = content.wal;
  let searchedLsn = Infinity;
  for (const plan of plansOf(content, { kind: "latest" }).toReversed()) {
    const { backup, stretch: { endLsn } } = plan;
    const scanner = createWalScanner();
    let lsn = 0;
    for (
      let segment = Math.floor(backup.endLsn / segmentBytes);
      segment * segmentBytes < Math.min(endLsn, searchedLsn);
      segment++
    ) {
      const records = scanner.scan(await readSegment(segment, endLsn), segment * segmentBytes, endLsn);
      lsn = records.findLast(({ kind, text }) => kind === "restore_point" && text === name)?.lsn ?? lsn;
    }
    if (lsn >= backup.endLsn) return { ...plan, stop: { kind: "lsn", lsn } };
    searchedLsn = backup.endLsn;
  }
  return null;
}

/** Says which times and positions can be restored, one line for each stretch of WAL. */
export function describeRestorable(content: ArchiveContent): string[] {
  return plansOf(content, { kind: "latest" }).filter((plan, at, all) => plan.stretch !== all[at - 1]?.stretch).map(
    ({ backup, stretch }) => {
      const times = [backup.endedAtMs, stretch.atMs].map((atMs) => new Date(atMs).toISOString());
      return `${stretch.atMs < backup.endedAtMs ? `backup ${backup.id}` : times.join(" to ")} (${
        formatLsn(backup.endLsn)
      } to ${formatLsn(stretch.endLsn)})`;
    },
  );
}

/** The records that matter, by resource manager and operation, with the place of the text in their data. */
const KINDS: ReadonlyMap<number, { readonly kind: NotableWalRecord["kind"]; readonly textAt: number }> = new Map([[
  0x0070,
  { kind: "restore_point", textAt: 8 },
], [0x0500, { kind: "create_tablespace", textAt: 4 }]]);

/** A restore point with its name, or a new tablespace with its directory. */
export interface NotableWalRecord {
  readonly kind: "restore_point" | "create_tablespace";
  readonly lsn: Lsn;
  readonly text: string;
}

/** Finds the records in consecutive segments. PostgreSQL checks their content when it replays them. */
interface WalScanner {
  /** Returns the notable records that end in a segment, up to `endLsn`. */
  scan(segment: Uint8Array, startLsn: Lsn, endLsn: Lsn): NotableWalRecord[];
  /** Where the last whole record begins. */
  lastRecordLsn(): Lsn;
}

/** The record that is being read. It may span pages and segments. */
interface Cursor {
  lsn: Lsn;
  seenBytes: number;
  operation: number;
  /** What follows the header of a notable record. */
  body: number[];
  lastRecordLsn: Lsn;
}

function notableRecordOf({ operation, body, lsn }: Cursor): NotableWalRecord | null {
  const known = KINDS.get(operation);
  if (!known) return null;
  let at = 0;
  for (let id = 0; id < FIRST_LENGTH_HEADER && at < body.length; at += DATA_HEADER_BYTES[id] ?? Infinity) {
    id = body[at] ?? 0;
  }
  const [text = ""] = new TextDecoder().decode(Uint8Array.from(body.slice(at + known.textAt))).split("\0");
  return { kind: known.kind, lsn, text };
}

function scanPage(cursor: Cursor, page: Uint8Array, pageLsn: Lsn, found: NotableWalRecord[]): void {
  if (page.length < PAGE_HEADER_BYTES.short) return;
  const view = new DataView(page.buffer, page.byteOffset);
  const flags = view.getUint16(2, true);
  let leftBytes = flags & PAGE_FLAGS.continuesRecord ? view.getUint32(16, true) : 0;
  let at = flags & PAGE_FLAGS.longHeader ? PAGE_HEADER_BYTES.long : PAGE_HEADER_BYTES.short;
  while (at < page.length) {
    if (leftBytes === 0) {
      leftBytes = view.getUint32(at, true);
      if (leftBytes === 0) return;
      cursor.lsn = pageLsn + at;
      cursor.seenBytes = cursor.body.length = 0;
      cursor.operation = -1;
    }
    const { seenBytes } = cursor;
    const count = Math.min(leftBytes, page.length - at);
    if (seenBytes <= INFO_AT && seenBytes + count > INFO_AT) {
      cursor.operation = view.getUint16(at + INFO_AT - seenBytes, true) & 0xfff0;
    }
    if (KINDS.has(cursor.operation)) {
      cursor.body.push(...page.subarray(at + Math.max(0, RECORD_HEADER_BYTES - seenBytes), at + count));
    }
    cursor.seenBytes += count;
    leftBytes -= count;
    if (leftBytes > 0) return;
    cursor.lastRecordLsn = cursor.lsn;
    const record = notableRecordOf(cursor);
    if (record) found.push(record);
    at += Math.ceil(count / 8) * 8;
  }
}

/** Creates a scanner. It skips the rest of a record that began before its first segment. */
export function createWalScanner(): WalScanner {
  const cursor: Cursor = { lsn: 0, seenBytes: Infinity, operation: -1, body: [], lastRecordLsn: 0 };
  return {
    scan(segment, startLsn, endLsn): NotableWalRecord[] {
      const bytes = segment.subarray(0, endLsn - startLsn);
      const found: NotableWalRecord[] = [];
      for (let at = 0; at < bytes.length; at += PAGE_BYTES) {
        scanPage(cursor, bytes.subarray(at, at + PAGE_BYTES), startLsn + at, found);
      }
      return found;
    },
    lastRecordLsn: () => cursor.lastRecordLsn,
  };
}

/** Whether all pages that begin in these bytes are at their own position, or unused. A recycled file has older ones. */
export function hasOwnWalPages(bytes: Uint8Array, startLsn: Lsn): boolean {
  const view = new DataView(bytes.buffer, bytes.byteOffset);
  for (
    let at = (PAGE_BYTES - startLsn % PAGE_BYTES) % PAGE_BYTES;
    at + PAGE_HEADER_BYTES.short <= bytes.length;
    at += PAGE_BYTES
  ) {
    const address = Number(view.getBigUint64(at + 8, true));
    if (address !== 0 && address !== startLsn + at) return false;
  }
  return true;
}
