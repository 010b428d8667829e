/**
 * Closes the gap in a user's own archive. A standby marks all WAL as archived, so PostgreSQL never archives what a
 * former primary had left. The cluster's state says where that one stopped, and the next marks it as ready again.
 *
 * @module
 */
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
} from "../../../base/mod.ts";
import { type CommandProgress, headOfHistory } from "../../../pg/backup/archive/mod.ts";
import { historyFileName, segmentOf, segmentOfName } from "../../../pg/instance/mod.ts";
import { logger } from "../../platform/observe/logger.ts";
import { type WalBacklog, walFileOf, wholeSegmentOf } from "./backlog.ts";
import type { BackupMember, ServingInstance } from "../member.ts";

const MAX_QUEUED = 16;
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
interface InheritedFile {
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

/** A former primary may have archived WAL beyond the fork. That does not count for the timelines after it. */
function cutAtFork({ history, segmentBytes }: ServingInstance, progress: CommandProgress): CommandProgress {
  const fork = history.find(({ timeline }) => timeline > progress.timeline);
  const lsn = Math.min(progress.lsn, fork?.beginLsn ?? Infinity);
  return { ...progress, lsn: lsn - lsn % segmentBytes };
}

function inheritedFiles(copy: ServingInstance, progress: CommandProgress): InheritedFile[] {
  const { history, segmentBytes } = copy;
  const { timeline, beginLsn } = headOfHistory(history);
  const fromLsn = cutAtFork(copy, progress).lsn;
  return [
    // Fillers too (R17): a recovery looks for newer timelines one number after the other.
    ...numbersBetween(progress.timeline + 1, timeline).map((one) => ({ name: historyFileName(one), segment: null })),
    ...numbersBetween(segmentOf(fromLsn, segmentBytes), segmentOf(beginLsn, segmentBytes)).map((segment) => ({
      name: walFileOf(copy, wholeSegmentOf(copy, segment)),
      segment,
    })),
  ].map((file) => ({ ...file, offeredAt: null, refusedAt: Infinity, dueMs: 0, refusals: 0, missingSinceMs: null }));
}

/** How far the command has come, if it still lacks the named files. */
function progressOf(copy: ServingInstance, names: readonly string[], flushedLsn: Lsn): CommandProgress {
  const { systemId, segmentBytes, history } = copy;
  const least = (pattern: RegExp, valueOf: (name: string) => number, most: number): number =>
    names.filter((name) => pattern.test(name)).reduce((min, name) => Math.min(min, valueOf(name)), most);
  return cutAtFork(copy, {
    systemId,
    timeline: least(/\.history$/, (name) => parseInt(name, 16) - 1, headOfHistory(history).timeline),
    lsn: least(/^\w{24}$/, (name) => segmentOfName(name, segmentBytes), segmentOf(flushedLsn, segmentBytes)) *
      segmentBytes,
  });
}

/**
 * Hands files on to the primary's `archive_command`, and records how far that has come.
 *
 * At the start of an epoch, the files between the recorded progress and the new timeline are owed. Each round then:
 *
 * 1. Marks as done the `.ready` files of former timelines that are not owed.
 * 2. Settles the offers. A file that is `.done` is owed no more. One that the command has refused is withdrawn for a
 *    while, because the archiver would retry it forever and take no other.
 * 3. Offers the next files: it fetches each from the backlog if pg_wal lacks it, and writes its `.ready` file.
 * 4. Commits the oldest file that is still ready or owed as the progress, for the next primary.
 */
export class ArchiveCommand {
  #epoch = 0;
  /** Whether `archive_mode` is on in that epoch. With `always`, each standby archives by itself. */
  #isOn = false;
  /** Whether the cluster knew how far the former primaries had come. */
  #isResumed = false;
  #owed = new Map<string, InheritedFile>();

  constructor(
    private readonly member: BackupMember,
    private readonly backlog: Pick<WalBacklog, "read" | "limitBytes">,
  ) {}

  async run(copy: ServingInstance): Promise<void> {
    const { member } = this;
    const { epoch } = copy;
    if (this.#epoch !== epoch) await this.#begin(copy);
    let progress: CommandProgress | null = null;
    if (this.#isOn) {
      // In this order, each finished segment has its mark.
      const flushedLsn = await member.walEnd(copy);
      const ready = await this.#queueFiles(copy);
      progress = progressOf(copy, [...ready, ...this.#owed.keys()], flushedLsn);
    }
    if (JSON.stringify(progress) !== JSON.stringify(member.state().command)) {
      await member.propose({ type: "command", epoch, progress });
    }
  }

  async #begin(copy: ServingInstance): Promise<void> {
    const [row] = await this.member.local.instance.query<{ mode: string }>(
      "select pg_catalog.current_setting('archive_mode') as mode",
    );
    const { command } = this.member.state();
    const isResumed = command?.systemId === copy.systemId;
    const owed = isResumed ? inheritedFiles(copy, command) : [];
    this.#owed = new Map(owed.map((file) => [file.name, file]));
    this.#isResumed = isResumed;
    this.#isOn = row?.mode === "on";
    this.#epoch = copy.epoch;
  }

  /** Returns the files that PostgreSQL's archiver has yet to take, apart from the owed ones. */
  async #queueFiles(copy: ServingInstance): Promise<string[]> {
    const ready = (await listNames(this.#statusPath(""))).flatMap((name) => /^(.*)\.ready$/.exec(name)?.[1] ?? []);
    const others = ready.filter((name) => !this.#owed.has(name));
    // No recovery lacks a marked file of a former timeline that is not owed, and a command that refuses one would never
    // get further. Such marks are left by an earlier time as a primary, copied by a rewind, or made by a checkpoint.
    const { timeline } = headOfHistory(copy.history);
    const isStray = (name: string): boolean => this.#isResumed && parseInt(name.slice(0, 8), 16) < timeline;
    const stray = others.filter(isStray);
    if (this.#owed.size + stray.length === 0) return ready;
    const [row] = await this.member.query<ArchiverStats>(ARCHIVER);
    const stats = present(row, "the archiver's statistics");
    for (const name of stray) {
      // No later primary archives .partial and .backup files. Let archive_command try once.
      if (/\.(partial|backup)$/.test(name) && name !== stats.lastFailed) continue;
      await this.#markDone(name);
    }
    await this.#collectResults(copy, new Set(ready), stats);
    await this.#queueDue(copy, stats);
    // The archiver sleeps for a minute unless it is woken.
    if (stats.pid !== null) sendSignal(stats.pid, "SIGUSR1");
    return others.filter((name) => !isStray(name));
  }

  /** Finds out what the archiver has done with the owed files. */
  async #collectResults(copy: ServingInstance, ready: ReadonlySet<string>, stats: ArchiverStats): Promise<void> {
    for (const [name, file] of this.#owed) {
      if (ready.has(name)) {
        file.offeredAt ??= stats.failed;
        if (name === stats.lastFailed && stats.failed !== file.offeredAt) await this.#withdraw(copy, file, stats);
      } else if (file.offeredAt !== null) {
        file.offeredAt = null;
        // A checkpoint that was in progress may have removed the file with its new mark.
        if (await pathExists(this.#statusPath(`${name}.done`))) this.#owed.delete(name);
      }
    }
  }

  /** The former primary may have archived a file just before it went, and some commands refuse one that they have. */
  async #withdraw(copy: ServingInstance, file: InheritedFile, { archived }: ArchiverStats): Promise<void> {
    const { clock } = this.member.node;
    // An old segment keeps its .ready file. Else a checkpoint may recycle it, and the backlog drop its copy before the retry.
    const safeLsn = await this.member.walEnd(copy) - this.backlog.limitBytes / 2;
    if ((file.segment ?? Infinity) * copy.segmentBytes < safeLsn) return;
    await this.#markDone(file.name);
    if (archived > file.refusedAt) file.refusals += 1;
    file.offeredAt = null;
    file.refusedAt = archived;
    file.dueMs = clock.nowMs() + RETRY_MS.refused;
    if (file.refusals < MAX_REFUSALS) return;
    this.#owed.delete(file.name);
    LOG.warning("archive_command refuses a file of the former primary", { file: file.name });
  }

  async #queueDue(copy: ServingInstance, stats: ArchiverStats): Promise<void> {
    const { clock } = this.member.node;
    const waiting = [...this.#owed.values()].filter(({ offeredAt }) => offeredAt === null);
    const room = Math.max(0, MAX_QUEUED - (this.#owed.size - waiting.length));
    const due = waiting.filter(({ dueMs, refusedAt }) => dueMs <= clock.nowMs() || stats.archived > refusedAt)
      .sort((a, b) => a.dueMs - b.dueMs);
    for (const file of due.slice(0, room)) {
      if (await this.#offer(copy, file)) {
        file.offeredAt = stats.failed;
        file.missingSinceMs = null;
        continue;
      }
      const nowMs = clock.nowMs();
      file.missingSinceMs ??= nowMs;
      file.refusedAt = Infinity;
      file.dueMs = nowMs + RETRY_MS.missing;
      if (nowMs - file.missingSinceMs < MISSING_WAIT_MS) continue;
      this.#owed.delete(file.name);
      LOG.error("The archive of archive_command has a gap", { file: file.name });
    }
  }

  /** Marks a file as ready. Returns false if no member has it. */
  async #offer(copy: ServingInstance, { name, segment }: InheritedFile): Promise<boolean> {
    const path = this.member.walPath(name);
    const status = this.#statusPath(name);
    // Without this mark, no checkpoint removes the file.
    await removeIfThere(`${status}.done`);
    if (!await pathExists(path)) {
      const bytes = segment === null ? null : await this.backlog.read(copy, wholeSegmentOf(copy, segment));
      if (bytes === null) return false;
      await writePrivateFile(path, bytes, `${path}.pgraft-new`);
    }
    await Deno.writeTextFile(`${status}.ready`, "", { mode: 0o600 });
    return await pathExists(path);
  }

  async #markDone(name: string): Promise<void> {
    const status = this.#statusPath(name);
    await nullIfMissing(Deno.rename(`${status}.ready`, `${status}.done`));
  }

  #statusPath(name: string): string {
    return this.member.walPath("archive_status", name);
  }
}
