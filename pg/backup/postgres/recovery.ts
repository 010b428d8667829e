import { join, resolve } from "node:path";
import {
  endOf,
  formatLsn,
  listNames,
  type Lsn,
  messageOf,
  nullIfSystemError,
  numbersBetween,
  pathExists,
  present,
  readMemoryLimit,
  readTextFileIfExists,
  removeIfThere,
  type Result,
  Scope,
} from "../../../base/mod.ts";
import {
  type ArchivedWal,
  createWalScanner,
  encodeWalHistory,
  formatWalHistory,
  headOfHistory,
  historyUpTo,
  type NotableWalRecord,
  type RecoveryStop,
  type RestorePlan,
  type SegmentRead,
  timelineOfSegment,
} from "../archive/mod.ts";
import {
  type Instance,
  killProcessesIn,
  locationsOf,
  readControl,
  requireLsn,
  segmentOf,
  segmentOfName,
  walSegmentName,
  writeDurably,
} from "../../instance/mod.ts";
import { type BitFlip, flipsToInPlace, hasInPlaceTablespaces, withFlips } from "./in_place.ts";
import { countUnpacked } from "./journal.ts";
import { type BackupManifest, percentOf } from "./manifest.ts";
import { startTemporaryServer, type TemporaryServerOptions } from "./temporary_server.ts";
import { requireRestoreSpace, type RestoreDestination, syncRestoredData, unpackBackup } from "./unpack.ts";

const STATEMENT_TIMEOUT_MS = 60_000;
const MAX_STARTS = 5;
const SEGMENTS_AHEAD = 3;
/** PostgreSQL ignores its content, and removes it when it leaves recovery, from where there is no way back. */
const SIGNAL_FILE = "recovery.signal";
const INCLUDE = /^\s*include(?:_dir)?[\s=]*'([^']+)'/i;
const REPLAY_BUFFERS_MB = { min: 128, max: 8192 };

const REACHED = `
select pg_catalog.pg_last_wal_replay_lsn()::pg_catalog.text as lsn,
  pg_catalog.date_part('epoch', pg_catalog.pg_last_xact_replay_timestamp()) * 1000 as "atMs"`;

/** A publisher does not send again what it was confirmed after the restored state, and reports no error. */
const DISABLE_SUBSCRIPTIONS =
  "update pg_catalog.pg_subscription set subenabled = false where subenabled returning subname as name";

/** A replay to a time goes on to the next commit. DROP DATABASE has removed the files before its own. */
const HALF_DROPPED = "select datname as name from pg_catalog.pg_database where datconnlimit = -2";

/** The replay has failed, without evidence that the base backup is damaged. A missing library is one cause. */
export class ReplayFailure extends Error {
  override readonly name = "ReplayFailure";
}

/** The state that a recovery has reached. */
export interface RecoveredState {
  readonly lsn: Lsn;
  /** The time of the last commit; null if none was replayed. */
  readonly atMs: number | null;
}

function stopSettings(stop: RecoveryStop): Record<string, string> {
  if (stop.kind === "time") {
    return {
      recovery_target_time: new Date(stop.atMs).toISOString().replace("Z", "+00"),
      recovery_target_inclusive: "on",
    };
  }
  return stop.kind === "lsn" ? { recovery_target_lsn: formatLsn(stop.lsn), recovery_target_inclusive: "off" } : {};
}

/**
 * A restored node has its machine to itself, so the replay takes a quarter of the memory, or of the container's. Setting
 * that up takes time, and little WAL changes few pages.
 */
async function replayBuffers({ backup, stretch }: RestorePlan): Promise<string> {
  const memory = Math.min(Deno.systemMemoryInfo().available, await readMemoryLimit());
  const megabytes = Math.floor(Math.min(memory / 4, 4 * (stretch.endLsn - backup.startLsn)) / 1024 ** 2);
  return `${Math.max(REPLAY_BUFFERS_MB.min, Math.min(REPLAY_BUFFERS_MB.max, megabytes))}MB`;
}

/** A replay can't be undone, so it goes on only along the same history, and to the same stop. */
function identityOfReplay({ backup, wal, stop }: RestorePlan): string {
  return JSON.stringify([backup.id, backup.manifestDigest, formatWalHistory(wal.history), stop]);
}

/** Whether a directory holds an unfinished replay of this plan. */
async function isReplaying(plan: RestorePlan, dataDir: string): Promise<boolean> {
  if (await readTextFileIfExists(join(dataDir, SIGNAL_FILE)) !== identityOfReplay(plan)) return false;
  // Somebody may have emptied a tablespace's directory between two runs, and PostgreSQL would not notice.
  for (const name of await listNames(join(dataDir, "pg_tblspc"))) {
    if ((await listNames(join(dataDir, "pg_tblspc", name))).length === 0) return false;
  }
  return true;
}

/** Where the next start of PostgreSQL begins to replay. */
async function redoLsnOf({ backup }: RestorePlan, dataDir: string): Promise<Lsn> {
  if (await pathExists(join(dataDir, "backup_label"))) return backup.startLsn;
  const control = await readControl(dataDir);
  return control.ok ? control.value.redoLsn : backup.startLsn;
}

/** Runs PostgreSQL once, up to `stop`. If it gives up, the reason is the errors in its log. */
async function replay(
  plan: RestorePlan,
  superuser: string,
  destination: TemporaryServerOptions,
  feed: WalFeed,
  stop: RecoveryStop,
): Promise<Result<RecoveredState>> {
  await using server = await startTemporaryServer(destination, {
    ...stopSettings(stop),
    recovery_target_timeline: String(headOfHistory(plan.wal.history).timeline),
    recovery_target_action: "promote",
    // A hot standby stops at each limit that the primary has raised.
    hot_standby: "off",
    ...destination.purpose === "node" && {
      // PostgreSQL then makes the result durable, and can go on from its last restartpoint after any interruption.
      fsync: "on",
      checkpoint_completion_target: "0",
      shared_buffers: destination.parameters.get("shared_buffers") ?? await replayBuffers(plan),
    },
  }, (name) => feed.provide(name));
  if (!await server.untilReady()) {
    const errors = await server.ended;
    feed.requireNothingWithheld();
    return { ok: false, reason: errors };
  }
  // It enters no other database: any owner can make a login there fail or wait.
  const query = async <T>(text: string): Promise<T[]> => {
    const session = await server.connect(superuser, "postgres");
    return await session.run<T>(text, [], STATEMENT_TIMEOUT_MS).finally(() => session.end());
  };
  const [row] = await query<{ lsn: string; atMs: number | null }>(REACHED);
  const lsn = requireLsn(row?.lsn);
  if (stop.kind === "latest") {
    feed.requireNothingWithheld();
    // PostgreSQL takes a damaged record for the end.
    if (!feed.isEnd(lsn)) {
      throw new ReplayFailure(
        `The archived WAL is damaged after ${formatLsn(lsn)}. Restore to that position, or from a later backup`,
      );
    }
  }
  for (const { name } of await query<{ name: string }>(HALF_DROPPED)) {
    destination.onProgress(`Warning: DROP DATABASE had begun for ${name}. If you need it, choose an earlier second`);
  }
  const disabled = destination.purpose === "node" ? await query<{ name: string }>(DISABLE_SUBSCRIPTIONS) : [];
  if (disabled.length > 0) {
    destination.onProgress(
      "Warning: these subscriptions are disabled, since they would skip the rows that came after this state. " +
        `Copy their tables anew: ${disabled.map(({ name }) => name).join(", ")}`,
    );
  }
  await server.stop();
  return { ok: true, value: { lsn, atMs: row?.atMs ?? null } };
}

/** A backup has no file from outside the data directory, nor a link, and PostgreSQL would not start without it. */
async function disableMissingIncludes({ dataDir, onProgress }: RestoreDestination): Promise<void> {
  const file = join(dataDir, "postgresql.conf");
  const lines = (await Deno.readTextFile(file)).split("\n");
  for (const [at, line] of lines.entries()) {
    const [, path] = INCLUDE.exec(line) ?? [];
    if (path === undefined || await pathExists(resolve(dataDir, path))) continue;
    onProgress(`Warning: postgresql.conf includes ${path}, which is not in the backup, so that line is a comment now`);
    lines[at] = `# pgraft: ${line}`;
    await Deno.writeTextFile(file, lines.join("\n"));
  }
}

async function prepareReplay(
  plan: RestorePlan,
  manifest: BackupManifest,
  destination: RestoreDestination,
  unwanted: BackupManifest["files"],
): Promise<void> {
  await unpackBackup(plan, manifest, destination);
  for (const { path, bytes } of unwanted) {
    using file = await Deno.open(join(destination.dataDir, path), { create: true, write: true, mode: 0o600 });
    await file.truncate(bytes);
  }
  // A copy must not write to the archive of the cluster that it came from, whatever `ALTER SYSTEM` has set there.
  const auto = join(destination.dataDir, "postgresql.auto.conf");
  await Deno.writeTextFile(auto, (await Deno.readTextFile(auto)).replaceAll(/^\s*archive_.*/gim, ""));
  await disableMissingIncludes(destination);
  // PostgreSQL syncs all files too, but only logs a failure.
  if (destination.purpose === "node") await syncRestoredData(destination);
  await writeDurably(
    join(destination.dataDir, SIGNAL_FILE),
    destination.purpose === "node" ? identityOfReplay(plan) : "",
  );
}

/**
 * Restores a plan into a directory, which then holds a primary that was shut down cleanly. The directory must be empty,
 * unless {@linkcode installRestore} has kept it.
 *
 * @param unwanted Files that were taken out of the manifest. The WAL has their pages too, so they get holes.
 */
export async function restoreDatabase(
  plan: RestorePlan,
  manifest: BackupManifest,
  destination: TemporaryServerOptions,
  unwanted: BackupManifest["files"] = [],
): Promise<RecoveredState> {
  // After a restart of the machine, the former server's PID may be another process's.
  if (await isReplaying(plan, destination.dataDir)) await removeIfThere(join(destination.dataDir, "postmaster.pid"));
  else await prepareReplay(plan, manifest, destination, unwanted);
  const redoLsn = await redoLsnOf(plan, destination.dataDir);
  await using feed = new WalFeed(plan, destination, redoLsn);
  let { stop } = plan;
  for (let starts = 1;; starts++) {
    const result = await replay(plan, manifest.superuser, destination, feed, stop);
    if (result.ok) {
      if (result.value.atMs === null && redoLsn > plan.backup.endLsn) {
        destination.onProgress(
          "Warning: this run has replayed no commit, so check the restored configuration and tokens",
        );
      }
      return result.value;
    }
    // The plan has shown that the WAL reaches the stop. So without a record after it, all of the WAL is wanted.
    const isAtEnd = result.reason.includes("recovery ended before configured recovery target");
    // The primary has raised this limit, and the next start reads it from pg_control.
    const isAtLimit = result.reason.includes("maximum number of prepared transactions");
    if (starts === MAX_STARTS || !isAtEnd && !isAtLimit) {
      // The files may be the cause, so the next run begins anew.
      await removeIfThere(join(destination.dataDir, SIGNAL_FILE));
      throw new ReplayFailure(`PostgreSQL could not recover backup ${plan.backup.id}: ${result.reason}`);
    }
    if (isAtEnd) stop = { kind: "latest" };
  }
}

/** Lets `fill` restore a node's data. A run that ends early leaves its files, and the next goes on there. */
export async function installRestore(
  data: Instance["data"],
  plan: RestorePlan,
  destination: Pick<RestoreDestination, "onProgress">,
  fill: (dataDir: string) => Promise<RecoveredState>,
): Promise<RecoveredState> {
  const canResume = async (): Promise<boolean> =>
    await countUnpacked(plan, data.staging) > 0 || await isReplaying(plan, data.staging);
  // The server of a run that was killed may still be at work.
  await killProcessesIn(data.staging);
  if (await canResume()) {
    destination.onProgress(`Going on with the files that an earlier restore has left in ${data.staging}`);
  }
  try {
    return await data.install(fill, canResume);
  } catch (error) {
    if (await canResume()) {
      destination.onProgress(`The unpacked files stay in ${data.staging}, and the same command goes on there`);
    }
    throw error;
  }
}

/** The name of the file that has a segment of a history. */
export function segmentFileName({ history, segmentBytes }: ArchivedWal, segment: number): string {
  return walSegmentName(timelineOfSegment(history, segment, segmentBytes), segment, segmentBytes);
}

/** Gives archived WAL to a recovery. */
class WalFeed {
  readonly #scope = new Scope();
  readonly #downloads = new Map<number, Promise<SegmentRead>>();
  readonly #scanner = createWalScanner();
  readonly #flips: BitFlip[] = [];
  #unscanned: number;
  #withheld: NotableWalRecord | null = null;
  /** The segment in which a damaged object ends the WAL. That matters only if recovery needs more. */
  #cut: SegmentRead | null = null;

  constructor(private readonly plan: RestorePlan, private readonly destination: RestoreDestination, redoLsn: Lsn) {
    this.#unscanned = segmentOf(redoLsn, plan.wal.segmentBytes);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#scope.close();
  }

  /** Returns a file of the archive; null if there is none. */
  async provide(name: string): Promise<Uint8Array | null> {
    const { backup: { startLsn }, stretch: { endLsn }, wal: { history, segmentBytes } } = this.plan;
    if (name.endsWith(".history")) {
      const wanted = historyUpTo(history, parseInt(name, 16));
      return wanted.length > 1 ? encodeWalHistory(wanted) : null;
    }
    const segment = segmentOfName(name, segmentBytes);
    const segmentLsn = segment * segmentBytes;
    const isArchived = segment >= segmentOf(startLsn, segmentBytes) && segmentLsn < endLsn &&
      name === segmentFileName(this.plan.wal, segment);
    if (!isArchived) return null;
    // A record that begins in this segment may have to be changed, which is only known at its end.
    const isNeeded = (one: number): boolean =>
      one <= segment || one === segment + 1 && one * segmentBytes < endLsn && this.#scanner.isInNotableRecord();
    for (; isNeeded(this.#unscanned) && !this.#withheld && !this.#cut; this.#unscanned++) {
      const read = await this.#read(this.#unscanned);
      if (read.damage) this.#cut = read;
      for (const record of this.#scanner.scan(read.bytes, this.#unscanned * segmentBytes, read.endLsn)) {
        if (record.lsn >= startLsn && !await this.#mayReplay(record)) this.#withheld ??= record;
      }
    }
    const usableBytes = (this.#withheld?.lsn ?? this.#cut?.endLsn ?? endLsn) - segmentLsn;
    if (usableBytes <= 0) return null;
    await requireRestoreSpace(this.destination, 0);
    this.destination.onProgress(`Replaying WAL, ${percentOf(segmentLsn - startLsn, endLsn - startLsn)}`);
    return withFlips((await this.#read(segment)).bytes, segmentLsn, this.#flips).fill(0, usableBytes);
  }

  /** Downloads a segment, and begins with the next ones. */
  async #read(segment: number): Promise<SegmentRead> {
    const { wal, stretch: { endLsn } } = this.plan;
    const started = this.#downloads;
    const wanted = [
      ...numbersBetween(segment, Math.min(segment + SEGMENTS_AHEAD, Math.ceil(endLsn / wal.segmentBytes))),
    ];
    for (const [number, download] of started) {
      if (wanted.includes(number)) continue;
      await endOf(download);
      started.delete(number);
    }
    for (const number of wanted.filter((one) => !started.has(one))) {
      const download = wal.readUpToDamage(number, endLsn);
      // It fails the recovery only if that comes so far.
      this.#scope.spawn(() => endOf(download));
      started.set(number, download);
    }
    return await present(started.get(segment), "a download");
  }

  /** The replay of `CREATE TABLESPACE` uses the original directory, where a running member may have its files. */
  async #mayReplay(record: NotableWalRecord): Promise<boolean> {
    const { kind, text: location } = record;
    if (kind !== "create_tablespace" || location === "") return true;
    if (this.destination.purpose === "temporary") {
      if (!location.startsWith("/") || !hasInPlaceTablespaces(this.destination.binaries)) return false;
      this.#flips.push(...flipsToInPlace(record, this.plan.wal.segmentBytes));
      return true;
    }
    if ((await locationsOf(this.destination.dataDir)).includes(location)) return true;
    if ((await listNames(location)).length > 0) return false;
    // If this fails, PostgreSQL names the directory, and only if recovery comes so far.
    await Deno.mkdir(location, { recursive: true, mode: 0o700 }).catch(nullIfSystemError);
    return true;
  }

  /** Throws if WAL that the plan needs is damaged, or was held back because its replay would do harm. */
  requireNothingWithheld(): void {
    const { stop, mayEndEarly } = this.plan;
    if (this.#cut && !this.#withheld) {
      const { endLsn, atMs, damage } = this.#cut;
      if (stop.kind === "time" ? stop.atMs <= atMs : stop.kind === "lsn" && stop.lsn <= endLsn) return;
      const what = `The WAL ends at ${formatLsn(endLsn)}. ${messageOf(damage)}`;
      if (stop.kind === "latest" && mayEndEarly) return this.destination.onProgress(what);
      throw new ReplayFailure(`${what}. To restore all before that, use --to latest --allow-short`);
    }
    if (!this.#withheld) return;
    const { lsn, text } = this.#withheld;
    throw new Error(
      `The WAL at ${formatLsn(lsn)} makes a tablespace in ${text}, where another database may have its files. ` +
        "Choose a time before that or after the next backup, or restore a node on which that directory is empty",
    );
  }

  /** Whether a recovery that ended here has replayed every record. */
  isEnd(lsn: Lsn): boolean {
    const { wal, stretch } = this.plan;
    return this.#unscanned * wal.segmentBytes >= (this.#cut?.endLsn ?? stretch.endLsn) &&
      lsn > this.#scanner.lastRecordLsn();
  }
}
