/**
 * Keeps the archive of a user's own `archive_command` complete across failovers.
 *
 * A standby marks all WAL as archived, so after a promotion PostgreSQL never archives what the former primary left
 * unfinished. The replicated state records how far that primary got, and the new one marks the files after that as
 * ready again. Those are the inherited files.
 *
 * @module
 */
import {
  listNames,
  nullIfMissing,
  pathExists,
  present,
  removeIfExists,
  sendSignal,
  writePrivateFile,
} from "../../../base/mod.ts";
import { type CommandProgress, headOfHistory } from "../../../pg/backup/archive/mod.ts";
import { timelineOfName } from "../../../pg/instance/mod.ts";
import { logger } from "../../platform/observe/logger.ts";
import type { WalBacklog } from "../backlog/backlog.ts";
import { wholeSegmentOf } from "../backlog/segment_files.ts";
import type { WalRangeReader } from "../backlog/wal_reader.ts";
import type { BackupMember, ServingInstance } from "../member.ts";
import { commandProgressOf, inheritedFiles } from "./command_progress.ts";
import type { ArchiverStats, InheritedFile } from "./inherited_file.ts";

/** How many inherited files are marked as ready at a time. */
const MAX_QUEUED = 16;
const ARCHIVER_STATS_QUERY = `
select
  archived_count::pg_catalog.float8 as archived,
  failed_count::pg_catalog.float8 as failed,
  last_failed_wal as "lastFailed",
  (select pid from pg_catalog.pg_stat_activity where backend_type = 'archiver') as pid
from pg_catalog.pg_stat_archiver`;
const LOG = logger("backup");

/**
 * Feeds inherited files to the primary's `archive_command`, and records its progress. Each round:
 *
 * 1. Marks stray `.ready` files of former timelines as done.
 * 2. Collects results. A file that is `.done` is finished. One that the command has rejected is withdrawn for a while,
 *    because PostgreSQL would retry it forever and archive nothing else.
 * 3. Queues the next files: fetches each from the backlog if pg_wal lacks it, and writes its `.ready` file.
 * 4. Commits the oldest unarchived file as the progress, for the next primary.
 */
export class ArchiveCommandFeeder {
  /** The epoch for which the fields below were initialized. 0 before the first round. */
  #epoch = 0;
  /**
   * What this epoch's primary has to do:
   *
   * - `off`: nothing. `archive_mode` is off, or it is `always` and each standby archives on its own.
   * - `fresh`: record the progress. That of earlier primaries is unknown, so no files are inherited.
   * - `resumed`: also archive the inherited files.
   */
  #mode: "off" | "fresh" | "resumed" = "off";
  /** The inherited files that are not archived yet, by name. */
  #inherited = new Map<string, InheritedFile>();

  constructor(
    private readonly member: BackupMember,
    private readonly reader: Pick<WalRangeReader, "read">,
    private readonly backlog: Pick<WalBacklog, "limitBytes">,
  ) {}

  async run(serving: ServingInstance): Promise<void> {
    const { member } = this;
    const { epoch } = serving;
    if (this.#epoch !== epoch) await this.#beginEpoch(serving);

    let progress: CommandProgress | null = null;
    if (this.#mode !== "off") {
      // Read the LSN first, so that every segment before it already has its status file.
      const flushedLsn = await member.walEnd(serving);
      const ready = await this.#reconcileStatusFiles(serving);
      progress = commandProgressOf(serving, [...ready, ...this.#inherited.keys()], flushedLsn);
    }
    if (JSON.stringify(progress) !== JSON.stringify(member.state().command)) {
      await member.propose({ type: "command", epoch, progress });
    }
  }

  async #beginEpoch(serving: ServingInstance): Promise<void> {
    const [setting] = await this.member.local.instance.query<{ mode: string }>(
      "select pg_catalog.current_setting('archive_mode') as mode",
    );
    const { command } = this.member.state();
    // Progress that was recorded under another system identifier, as before a major upgrade, refers to other WAL.
    const isResumed = command?.systemId === serving.systemId;
    const inherited = isResumed ? inheritedFiles(serving, command) : [];
    this.#inherited = new Map(inherited.map((file) => [file.name, file]));
    if (setting?.mode !== "on") this.#mode = "off";
    else this.#mode = isResumed ? "resumed" : "fresh";
    this.#epoch = serving.epoch;
  }

  /** Runs steps 1 to 3. Returns the files that are waiting for the archiver, other than the inherited ones. */
  async #reconcileStatusFiles(serving: ServingInstance): Promise<string[]> {
    const ready = await this.#listReady();
    const others = ready.filter((name) => !this.#inherited.has(name));

    // A ready file of a former timeline that is not inherited is stray: left from an earlier term as primary, copied by
    // a rewind, or marked by a checkpoint. No recovery needs it, and a command that rejects it would be stuck.
    const { timeline } = headOfHistory(serving.history);
    const isStray = (name: string): boolean => this.#mode === "resumed" && timelineOfName(name) < timeline;
    const stray = others.filter(isStray);
    if (this.#inherited.size + stray.length === 0) return ready;

    const [row] = await this.member.query<ArchiverStats>(ARCHIVER_STATS_QUERY);
    const stats = present(row, "the archiver's statistics");
    await this.#dismissStrayFiles(stray, stats);
    await this.#collectResults(serving, new Set(ready), stats);
    await this.#queueDue(serving, stats);
    // The archiver sleeps for a minute unless it is woken, so a lost signal only causes a delay.
    if (stats.pid !== null) sendSignal(stats.pid, "SIGUSR1");
    return others.filter((name) => !isStray(name));
  }

  /** Returns the names of the files that are marked as ready. */
  async #listReady(): Promise<string[]> {
    const statusFiles = await listNames(this.#statusPath(""));
    return statusFiles.filter((name) => name.endsWith(".ready")).map((name) => name.slice(0, -".ready".length));
  }

  async #dismissStrayFiles(names: readonly string[], stats: ArchiverStats): Promise<void> {
    for (const name of names) {
      // No later primary archives .partial and .backup files. Let archive_command try once.
      const awaitsFirstAttempt = /\.(partial|backup)$/.test(name) && name !== stats.lastFailed;
      if (awaitsFirstAttempt) continue;
      await this.#markDone(name);
    }
  }

  /** Finds out what the archiver has done with the queued files. */
  async #collectResults(serving: ServingInstance, ready: ReadonlySet<string>, stats: ArchiverStats): Promise<void> {
    for (const [name, file] of this.#inherited) {
      if (ready.has(name)) {
        file.markQueued(stats);
        if (file.isRejected(stats)) await this.#withdraw(serving, file, stats);
      } else if (file.isQueued) {
        file.markDequeued();
        // Only a .done file shows success. A checkpoint that was already running may have removed the segment along
        // with its .ready file, and then it has to be queued again.
        if (await pathExists(this.#statusPath(`${name}.done`))) this.#inherited.delete(name);
      }
    }
  }

  /**
   * Takes a rejected file out of the queue for a while. The former primary may have archived it just before it failed,
   * and some commands reject files that they already have.
   */
  async #withdraw(serving: ServingInstance, file: InheritedFile, stats: ArchiverStats): Promise<void> {
    const { clock } = this.member.node;
    // An old segment keeps its .ready file. Otherwise a checkpoint could recycle it, and the backlog could drop its
    // copy before the retry.
    const safeLsn = await this.member.walEnd(serving) - this.backlog.limitBytes / 2;
    const isNearBacklogLimit = file.segment !== null && file.segment * serving.segmentBytes < safeLsn;
    if (isNearBacklogLimit) return;

    await this.#markDone(file.name);
    if (file.markRejected(stats, clock.nowMs()) === "retry") return;
    this.#inherited.delete(file.name);
    LOG.warning("archive_command_file_rejected", "archive_command rejected a WAL file of the former primary", {
      file: file.name,
    });
  }

  /** Queues the files that are due, and gives up on those that have been missing for too long. */
  async #queueDue(serving: ServingInstance, stats: ArchiverStats): Promise<void> {
    const { clock } = this.member.node;
    const waiting = [...this.#inherited.values()].filter((file) => !file.isQueued);
    const queuedCount = this.#inherited.size - waiting.length;
    const capacity = Math.max(0, MAX_QUEUED - queuedCount);
    const due = waiting.filter((file) => file.isDue(stats, clock.nowMs())).sort((a, b) => a.dueMs - b.dueMs);
    for (const file of due.slice(0, capacity)) {
      if (await this.#queue(serving, file)) {
        file.markPresent();
        file.markQueued(stats);
      } else if (file.markMissing(clock.nowMs()) === "give_up") {
        this.#inherited.delete(file.name);
        LOG.error("archive_command_wal_missing", "Skipped archive_command for a WAL file that was not found", {
          file: file.name,
          hint: "The archive is missing WAL. Take a new base backup with your backup tool.",
        });
      }
    }
  }

  /** Marks a file as ready. Returns false if no node has it. */
  async #queue(serving: ServingInstance, { name, segment }: InheritedFile): Promise<boolean> {
    const path = this.member.walPath(name);
    const status = this.#statusPath(name);
    // Removing the .done file first keeps checkpoints from recycling the segment.
    await removeIfExists(`${status}.done`);
    if (!await pathExists(path)) {
      // The backlog has no history files.
      if (segment === null) return false;
      const bytes = await this.reader.read(serving, wholeSegmentOf(serving, segment));
      if (bytes === null) return false;
      await writePrivateFile(path, bytes, `${path}.pgraft-new`);
    }
    await Deno.writeTextFile(`${status}.ready`, "", { mode: 0o600 });
    // Check again, because a checkpoint that was already running may have removed the segment meanwhile.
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
