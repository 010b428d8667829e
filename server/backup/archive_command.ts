/**
 * Closes the gap in a user's own archive. A standby marks all WAL as archived, so PostgreSQL never archives what a
 * former primary had left. The cluster's state says where that one stopped, and the next marks it as ready again.
 *
 * @module
 */
import { join } from "node:path";
import {
  listNames,
  type Lsn,
  nullIfMissing,
  numbersBetween,
  pathExists,
  present,
  removeIfThere,
  sendSignal,
  writePrivateFile,
} from "../../base/mod.ts";
import { type CommandProgress, headOfHistory } from "../../pg/archive/mod.ts";
import {
  historyFileName,
  segmentOf,
  segmentOfName,
} from "../../pg/instance/mod.ts";
import { logger } from "../platform/observe/logger.ts";
import { type WalBacklog, walFileOf, wholeSegmentOf } from "./backlog.ts";
import {
  type BackupMember,
  queryOwnServer,
  queryWalEnd,
  type ServingCopy,
} from "./member.ts";

const MAX_OFFERED = 16;
const RETRY_MS = { refused: 60_000, missing: 5000 };
/** A file is given up when the command has refused it this often, each time after it had taken another. */
const MAX_REFUSALS = 3;
/** How long the members are asked for a file. */
const MISSING_WAIT_MS = 300_000;
const ARCHIVER = `
select archived_count::pg_catalog.float8 as archived, failed_count::pg_catalog.float8 as failed, last_failed_wal as "lastFailed",
  (select pid from pg_catalog.pg_stat_activity where backend_type = 'archiver') as pid
from pg_catalog.pg_stat_archiver`;
const LOG = logger("backup");

interface ArchiverStats {
  readonly archived: number;
  readonly failed: number;
  readonly lastFailed: string | null;
  readonly pid: number | null;
}

/** A file that a former primary may not have archived. */
interface OwedFile {
  readonly name: string;
  /** Null for a history file. */
  readonly segment: number | null;
  /** The archiver's failures when the file was marked as ready; null while it is not. */
  offeredAt: number | null;
  /** The archiver's successes at the file's last refusal. */
  refusedAt: number;
  dueMs: number;
  refusals: number;
  missingSinceMs: number | null;
}

interface Handover {
  readonly member: BackupMember;
  readonly backlog: WalBacklog;
  readonly copy: ServingCopy;
  readonly owed: Set<OwedFile>;
  /** Whether the cluster knew how far the former primaries had come. */
  readonly isResumed: boolean;
}

function walPath({ config }: BackupMember, ...names: string[]): string {
  return join(config.postgresql.dataDir, "pg_wal", ...names);
}

async function readyFiles(member: BackupMember): Promise<string[]> {
  return (await listNames(walPath(member, "archive_status"))).flatMap((name) =>
    /^(.*)\.ready$/.exec(name)?.[1] ?? []
  );
}

async function markDone(member: BackupMember, name: string): Promise<void> {
  const status = walPath(member, "archive_status", name);
  await nullIfMissing(Deno.rename(`${status}.ready`, `${status}.done`));
}

/** A former primary may have archived WAL beyond the fork. That does not count for the timelines after it. */
function cutAtFork(
  { history, segmentBytes }: ServingCopy,
  progress: CommandProgress,
): CommandProgress {
  const fork = history.find(({ timeline }) => timeline > progress.timeline);
  const lsn = Math.min(progress.lsn, fork?.beginLsn ?? Infinity);
  return { ...progress, lsn: lsn - lsn % segmentBytes };
}

function owedFiles(copy: ServingCopy, progress: CommandProgress): OwedFile[] {
  const { history, segmentBytes } = copy;
  const { timeline, beginLsn } = headOfHistory(history);
  const fromLsn = cutAtFork(copy, progress).lsn;
  return [
    // Fillers too (R17): a recovery looks for newer timelines one number after the other.
    ...numbersBetween(progress.timeline + 1, timeline).map((one) => ({
      name: historyFileName(one),
      segment: null,
    })),
    ...numbersBetween(
      segmentOf(fromLsn, segmentBytes),
      segmentOf(beginLsn, segmentBytes),
    ).map((segment) => ({
      name: walFileOf(copy, wholeSegmentOf(copy, segment)),
      segment,
    })),
  ].map((file) => ({
    ...file,
    offeredAt: null,
    refusedAt: Infinity,
    dueMs: 0,
    refusals: 0,
    missingSinceMs: null,
  }));
}

/** Marks a file as ready. Returns false if no member has it. */
async function offer(
  { member, backlog, copy }: Handover,
  { name, segment }: OwedFile,
): Promise<boolean> {
  const [path, status] = [
    walPath(member, name),
    walPath(member, "archive_status", name),
  ];
  // Without this mark, no checkpoint removes the file.
  await removeIfThere(`${status}.done`);
  if (!await pathExists(path)) {
    const bytes = segment === null
      ? null
      : await backlog.read(copy, wholeSegmentOf(copy, segment));
    if (bytes === null) return false;
    await writePrivateFile(path, bytes, `${path}.pgraft-new`);
  }
  await Deno.writeTextFile(`${status}.ready`, "", { mode: 0o600 });
  return await pathExists(path);
}

/** The former primary may have archived a file just before it went, and some commands refuse one that they have. */
async function withdraw(
  { member, owed, copy }: Handover,
  file: OwedFile,
  { archived }: ArchiverStats,
): Promise<void> {
  // Without its mark only the backlog keeps a segment, and that may give an old one up before its next try.
  const safeLsn = await queryWalEnd(member, copy) -
    member.config.backup.maxBacklogBytes / 2;
  if ((file.segment ?? Infinity) * copy.segmentBytes < safeLsn) return;
  await markDone(member, file.name);
  if (archived > file.refusedAt) file.refusals += 1;
  Object.assign(file, {
    offeredAt: null,
    refusedAt: archived,
    dueMs: member.ha.clock.nowMs() + RETRY_MS.refused,
  });
  if (file.refusals < MAX_REFUSALS) return;
  owed.delete(file);
  LOG.warning("archive_command refuses a file of the former primary", {
    file: file.name,
  });
}

function noteMissing({ member, owed }: Handover, file: OwedFile): void {
  const nowMs = member.ha.clock.nowMs();
  file.missingSinceMs ??= nowMs;
  file.refusedAt = Infinity;
  file.dueMs = nowMs + RETRY_MS.missing;
  if (nowMs - file.missingSinceMs < MISSING_WAIT_MS) return;
  owed.delete(file);
  LOG.error("The archive of archive_command has a gap", { file: file.name });
}

/** Finds out what the archiver has done with the owed files. */
async function settleOffers(
  handover: Handover,
  ready: ReadonlySet<string>,
  stats: ArchiverStats,
): Promise<void> {
  const { member, owed } = handover;
  for (const file of owed) {
    const { name } = file;
    if (ready.has(name)) {
      file.offeredAt ??= stats.failed;
      if (name === stats.lastFailed && stats.failed !== file.offeredAt) {
        await withdraw(handover, file, stats);
      }
    } else if (file.offeredAt !== null) {
      file.offeredAt = null;
      // A checkpoint that was under way may have removed the file with its new mark.
      if (await pathExists(walPath(member, "archive_status", `${name}.done`))) {
        owed.delete(file);
      }
    }
  }
}

async function offerDue(
  handover: Handover,
  stats: ArchiverStats,
): Promise<void> {
  const { member, owed } = handover;
  const waiting = [...owed].filter(({ offeredAt }) => offeredAt === null);
  const room = Math.max(0, MAX_OFFERED - (owed.size - waiting.length));
  const due = waiting.filter(({ dueMs, refusedAt }) =>
    dueMs <= member.ha.clock.nowMs() || stats.archived > refusedAt
  ).sort((a, b) => a.dueMs - b.dueMs);
  for (const file of due.slice(0, room)) {
    if (await offer(handover, file)) {
      file.offeredAt = stats.failed;
      file.missingSinceMs = null;
    } else noteMissing(handover, file);
  }
}

/**
 * The marked files of former timelines that no recovery lacks. A command that refuses one would never get further.
 * Such marks are left by an earlier time as a primary, copied by a rewind, or made by any later checkpoint.
 */
function strayFiles(
  { copy, owed, isResumed }: Handover,
  ready: ReadonlySet<string>,
): string[] {
  if (!isResumed) return [];
  const names = new Set([...owed].map(({ name }) => name));
  const { timeline } = headOfHistory(copy.history);
  return [...ready].filter((name) =>
    parseInt(name.slice(0, 8), 16) < timeline && !names.has(name)
  );
}

/** Returns the files that PostgreSQL's archiver has yet to take, apart from the owed ones. */
async function handOn(handover: Handover): Promise<ReadonlySet<string>> {
  const { member, owed } = handover;
  const ready = new Set(await readyFiles(member));
  const stray = strayFiles(handover, ready);
  if (owed.size + stray.length === 0) return ready;
  const [row] = await queryOwnServer<ArchiverStats>(member, ARCHIVER);
  const stats = present(row, "the archiver's statistics");
  for (const name of stray) {
    // Nobody hands these on, so they get one try.
    if (/\.(partial|backup)$/.test(name) && name !== stats.lastFailed) continue;
    await markDone(member, name);
  }
  const others = ready.difference(
    new Set([...stray, ...[...owed].map(({ name }) => name)]),
  );
  await settleOffers(handover, ready, stats);
  await offerDue(handover, stats);
  // It sleeps for a minute unless it is woken.
  if (stats.pid !== null) sendSignal(stats.pid, "SIGUSR1");
  return others;
}

function progressOf(
  { copy, owed }: Handover,
  ready: ReadonlySet<string>,
  flushedLsn: Lsn,
): CommandProgress {
  const { systemId, segmentBytes, history } = copy;
  const names = [...ready, ...[...owed].map(({ name }) => name)];
  const least = (
    pattern: RegExp,
    valueOf: (name: string) => number,
    most: number,
  ): number =>
    names.filter((name) => pattern.test(name)).reduce(
      (min, name) => Math.min(min, valueOf(name)),
      most,
    );
  return cutAtFork(copy, {
    systemId,
    timeline: least(
      /\.history$/,
      (name) => parseInt(name, 16) - 1,
      headOfHistory(history).timeline,
    ),
    lsn: least(
      /^\w{24}$/,
      (name) => segmentOfName(name, segmentBytes),
      segmentOf(flushedLsn, segmentBytes),
    ) * segmentBytes,
  });
}

/** Returns null unless `archive_mode` is on. With `always`, each standby archives by itself. */
async function beginHandover(
  member: BackupMember,
  backlog: WalBacklog,
  copy: ServingCopy,
): Promise<Handover | null> {
  const [row] = await member.instance.query<{ mode: string }>(
    "select pg_catalog.current_setting('archive_mode') as mode",
  );
  if (row?.mode !== "on") return null;
  const { command } = member.state();
  const isResumed = command?.systemId === copy.systemId;
  const owed = new Set(isResumed ? owedFiles(copy, command) : []);
  return { member, backlog, copy, owed, isResumed };
}

/** Creates the primary's step that hands files on to `archive_command`, and records how far that has come. */
export function createCommandHandover(
  member: BackupMember,
  backlog: WalBacklog,
): (copy: ServingCopy) => Promise<void> {
  let current:
    | { readonly epoch: number; readonly handover: Handover | null }
    | null = null;
  return async (copy) => {
    const { epoch } = copy;
    if (current?.epoch !== epoch) {
      current = { epoch, handover: await beginHandover(member, backlog, copy) };
    }
    const { handover } = current;
    let progress: CommandProgress | null = null;
    if (handover) {
      // In this order, each finished segment has its mark.
      const flushedLsn = await queryWalEnd(member, copy);
      progress = progressOf(handover, await handOn(handover), flushedLsn);
    }
    if (JSON.stringify(progress) !== JSON.stringify(member.state().command)) {
      await member.propose({ type: "command", epoch, progress });
    }
  };
}
