import { join } from "node:path";
import {
  formatLsn,
  listNames,
  type Lsn,
  nullIfMissing,
  numbersBetween,
  pathExists,
  readFully,
  removeIfThere,
  writePrivateFile,
} from "../../base/mod.ts";
import {
  backlogStartLsn,
  hasOwnWalPages,
  headOfHistory,
  timelineOfSegment,
  type WalRange,
} from "../../pg/archive/mod.ts";
import {
  ARCHIVE_SLOT,
  freeBytesAt,
  requireLsn,
  segmentOf,
  segmentOfName,
  walSegmentName,
} from "../../pg/instance/mod.ts";
import { BACKLOG_DIRECTORY } from "../platform/os/data_directory.ts";
import {
  archivingMembers,
  type BackupMember,
  queryOwnServer,
  queryWalEnd,
  readyTargetOf,
  type ServingCopy,
  servingRoleOf,
} from "./member.ts";

/** A segment is normally archived sooner, and is never copied. */
const SAVE_AFTER_MS = 4000;
const RETRY_MISSING_MS = 30_000;
const MAX_SAVES_PER_ROUND = 16;
/** The backlog must never fill the disk: it does not grow below the first, and shrinks below the second. */
const FREE_BYTES = { toGrow: 512 * 1024 ** 2, toStay: 256 * 1024 ** 2 };
const SAVED_NAME = /^\d+-([0-9A-F]{24})$/;

type Bytes = Uint8Array<ArrayBuffer>;

/**
 * The WAL that an archiver still needs. A slot keeps it in `pg_wal` at first. What has to wait is saved outside the
 * data directory, where it outlasts a rewind and a clone.
 */
export interface WalBacklog {
  /** Saves and releases segments, as the cluster's state says. */
  keep(copy: ServingCopy): Promise<void>;
  /** Reads WAL that a copy has reached, here or from another member; null if nobody gives it. */
  read(copy: ServingCopy, range: WalRange): Promise<Bytes | null>;
  /** Reads a finished segment for another member. */
  serve(name: string): Promise<Bytes | null>;
}

interface Backlog {
  readonly member: BackupMember;
  readonly directory: string;
  /** The copy of the last round, and its unfinished segment. */
  last: { readonly copy: ServingCopy; readonly head: number } | null;
  /** When to save each segment that waits, and whether that has failed before. */
  waiting: Map<number, { readonly dueMs: number; readonly isMissing: boolean }>;
  /** False once it is known that nothing is kept. */
  mayKeep: boolean;
}

/** The range of a whole segment of a copy's history. */
export function wholeSegmentOf(
  { history, segmentBytes }: ServingCopy,
  segment: number,
): WalRange {
  return {
    timeline: timelineOfSegment(history, segment, segmentBytes),
    startLsn: segment * segmentBytes,
    endLsn: (segment + 1) * segmentBytes,
  };
}

/** The name of the file that has a range. */
export function walFileOf(
  { segmentBytes }: ServingCopy,
  { timeline, startLsn }: WalRange,
): string {
  return walSegmentName(
    timeline,
    segmentOf(startLsn, segmentBytes),
    segmentBytes,
  );
}

function savedNameOf(copy: ServingCopy, range: WalRange): string {
  return `${copy.systemId}-${walFileOf(copy, range)}`;
}

async function readRange(
  path: string,
  { segmentBytes }: ServingCopy,
  { startLsn, endLsn }: WalRange,
): Promise<Bytes | null> {
  using file = await nullIfMissing(Deno.open(path));
  if (file === null) return null;
  const bytes = new Uint8Array(endLsn - startLsn);
  await file.seek(startLsn % segmentBytes, Deno.SeekMode.Start);
  // PostgreSQL renames a file before it uses it again.
  const isWhole = await readFully(file, bytes) === bytes.length &&
    await pathExists(path);
  return isWhole && hasOwnWalPages(bytes, startLsn) ? bytes : null;
}

async function readHere(
  { member, directory }: Backlog,
  copy: ServingCopy,
  range: WalRange,
): Promise<Bytes | null> {
  const bytes = await readRange(
    join(member.config.postgresql.dataDir, "pg_wal", walFileOf(copy, range)),
    copy,
    range,
  );
  // A copy that does not serve may be in the middle of a rewind.
  const isServing =
    servingRoleOf(member, member.config.node.id, copy.epoch) !== null;
  return bytes && isServing
    ? bytes
    : await readRange(join(directory, savedNameOf(copy, range)), copy, range);
}

async function readAnywhere(
  backlog: Backlog,
  copy: ServingCopy,
  range: WalRange,
): Promise<Bytes | null> {
  const { ha, config, download } = backlog.member;
  const here = await readHere(backlog, copy, range);
  if (here || range.endLsn - range.startLsn < copy.segmentBytes) return here;
  for (const id of archivingMembers(ha.state())) {
    if (id === config.node.id || ha.reports.isLost(id)) continue;
    const bytes = new Uint8Array(copy.segmentBytes);
    let length = 0;
    try {
      for await (const chunk of download(id, savedNameOf(copy, range))) {
        bytes.set(chunk, length);
        length += chunk.length;
      }
    } catch {
      // That member does not have it.
    }
    if (length === bytes.length && hasOwnWalPages(bytes, range.startLsn)) {
      return bytes;
    }
  }
  return null;
}

async function serve(backlog: Backlog, name: string): Promise<Bytes | null> {
  const [, file] = SAVED_NAME.exec(name) ?? [];
  if (file === undefined) return null;
  const saved = await nullIfMissing(
    Deno.readFile(join(backlog.directory, name)),
  );
  if (saved || backlog.last === null) return saved;
  const { copy, head } = backlog.last;
  const segment = segmentOfName(file, copy.segmentBytes);
  const range = wholeSegmentOf(copy, segment);
  return segment < head && savedNameOf(copy, range) === name
    ? await readHere(backlog, copy, range)
    : null;
}

/** The finished segments to keep. PostgreSQL itself keeps those that its own `archive_command` waits for. */
function wantedSegments(
  { config, state }: BackupMember,
  copy: ServingCopy,
  endLsn: Lsn,
): number[] {
  const { archive, command } = state();
  const numberOf = (lsn = Infinity): number =>
    segmentOf(lsn, copy.segmentBytes);
  const commandEnd = copy.role === "primary"
    ? numberOf(headOfHistory(copy.history).beginLsn)
    : Infinity;
  const [own, users] = [
    numberOf(archive?.position.lsn),
    numberOf(command?.lsn),
  ];
  const first = Math.max(
    Math.min(own, users),
    numberOf(
      backlogStartLsn(endLsn, config.backup.maxBacklogBytes, copy.segmentBytes),
    ),
  );
  return [...numbersBetween(first, numberOf(endLsn))].filter((segment) =>
    segment >= own || segment < commandEnd
  );
}

/** Makes the slot keep the WAL from a position on; with null, drops it. */
async function moveSlot(member: BackupMember, lsn: Lsn | null): Promise<void> {
  const run = <T>(text: string, ...more: string[]): Promise<T[]> =>
    queryOwnServer(member, text, ARCHIVE_SLOT, ...more);
  const [slot] = await run<{ lsn: string | null }>(
    "select case when wal_status <> 'lost' then restart_lsn::pg_catalog.text end as lsn from pg_catalog.pg_replication_slots where slot_name = $1",
  );
  if (slot && (lsn === null || slot.lsn === null)) {
    await run("select pg_catalog.pg_drop_replication_slot($1)");
  }
  if (lsn === null) return;
  if (!slot?.lsn) {
    await run(
      "select pg_catalog.pg_create_physical_replication_slot($1, true)",
    );
  } else if (requireLsn(slot.lsn) < lsn) {
    await run(
      "select pg_catalog.pg_replication_slot_advance($1, $2::pg_catalog.pg_lsn)",
      formatLsn(lsn),
    );
  }
}

/** Makes sure that the slot exists, so that no checkpoint removes the current segment. */
export function holdWal(member: BackupMember): Promise<void> {
  return moveSlot(member, 0);
}

/** Removes the saved segments that are not wanted, and returns the others. */
async function release(
  { directory }: Backlog,
  copy: ServingCopy,
  head: number,
  wanted: ReadonlySet<number>,
): Promise<Set<number>> {
  const kept = new Set<number>();
  for (const name of await listNames(directory)) {
    const segment = segmentOfName(
      SAVED_NAME.exec(name)?.[1] ?? "",
      copy.segmentBytes,
    );
    // A rewound copy may not have replayed as far as it had before.
    const isWanted = (wanted.has(segment) || segment >= head) &&
      name === savedNameOf(copy, wholeSegmentOf(copy, segment));
    if (
      isWanted &&
      (kept.size > 0 || await freeBytesAt(directory) >= FREE_BYTES.toStay)
    ) kept.add(segment);
    else await removeIfThere(join(directory, name));
  }
  return kept;
}

async function saveDue(backlog: Backlog, copy: ServingCopy): Promise<void> {
  const { member: { ha: { clock }, signal }, directory, waiting } = backlog;
  const due = [...waiting].filter(([, { dueMs }]) => dueMs <= clock.nowMs())
    .slice(0, MAX_SAVES_PER_ROUND);
  for (const [segment] of due) {
    if (signal.aborted || await freeBytesAt(directory) < FREE_BYTES.toGrow) {
      return;
    }
    const range = wholeSegmentOf(copy, segment);
    const bytes = await readAnywhere(backlog, copy, range);
    if (bytes === null) {
      waiting.set(segment, {
        dueMs: clock.nowMs() + RETRY_MISSING_MS,
        isMissing: true,
      });
      continue;
    }
    await Deno.mkdir(directory, { recursive: true, mode: 0o700 });
    await writePrivateFile(join(directory, savedNameOf(copy, range)), bytes);
    waiting.delete(segment);
  }
}

async function keepNothing(backlog: Backlog): Promise<void> {
  const { member, directory } = backlog;
  if (
    await pathExists(
      join(member.config.postgresql.dataDir, "pg_replslot", ARCHIVE_SLOT),
    )
  ) await moveSlot(member, null);
  await removeIfThere(directory);
  backlog.mayKeep = false;
}

async function keep(backlog: Backlog, copy: ServingCopy): Promise<void> {
  const { member } = backlog;
  const { archive, command } = member.state();
  if (!archive && !command) {
    // The primary makes the slot before it begins an archive.
    if (readyTargetOf(member)) backlog.mayKeep = true;
    else if (backlog.mayKeep) await keepNothing(backlog);
    return;
  }
  backlog.mayKeep = true;
  // Until the new primary has resumed the archive, its position may be on another history.
  if (archive && archive.epoch !== copy.epoch) return;
  const endLsn = await queryWalEnd(member, copy);
  const head = segmentOf(endLsn, copy.segmentBytes);
  backlog.last = { copy, head };
  const wanted = wantedSegments(member, copy, endLsn);
  const saved = await release(backlog, copy, head, new Set(wanted));
  const fresh = {
    dueMs: member.ha.clock.nowMs() + SAVE_AFTER_MS,
    isMissing: false,
  };
  backlog.waiting = new Map(
    wanted.filter((one) => !saved.has(one)).map((
      one,
    ) => [one, backlog.waiting.get(one) ?? fresh]),
  );
  const [held = head] =
    [...backlog.waiting].find(([, { isMissing }]) => !isMissing) ?? [];
  const hasRoom = held === head ||
    await freeBytesAt(join(member.config.postgresql.dataDir, "pg_wal")) >=
      FREE_BYTES.toStay;
  try {
    await moveSlot(member, (hasRoom ? held : head) * copy.segmentBytes);
  } finally {
    await saveDue(backlog, copy);
  }
}

/** Creates a member's backlog. */
export function createWalBacklog(member: BackupMember): WalBacklog {
  const directory = join(member.config.node.dataDir, BACKLOG_DIRECTORY);
  const backlog: Backlog = {
    member,
    directory,
    last: null,
    waiting: new Map(),
    mayKeep: true,
  };
  return {
    keep: (copy) => keep(backlog, copy),
    read: (copy, range) => readAnywhere(backlog, copy, range),
    serve: (name) => serve(backlog, name),
  };
}
