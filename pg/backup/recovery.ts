import { join } from "node:path";
import {
  formatLsn,
  listNames,
  type Lsn,
  numbersBetween,
  present,
} from "../../base/mod.ts";
import {
  createWalScanner,
  formatWalHistory,
  headOfHistory,
  type NotableWalRecord,
  type RecoveryStop,
  type RestorePlan,
  timelineOfSegment,
  type WalHistory,
} from "../archive/mod.ts";
import {
  historyFileName,
  requireLsn,
  segmentOf,
  segmentOfName,
  walSegmentName,
} from "../instance/mod.ts";
import { type BackupManifest, percentOf } from "./manifest.ts";
import {
  type ProvideWalFile,
  startTemporaryServer,
  type TemporaryServer,
  type TemporaryServerSite,
} from "./temporary_server.ts";
import {
  readPlannedManifest,
  requireRestoreRoom,
  type RestoreSite,
  syncRestoredData,
  unpackBackup,
} from "./unpack.ts";

const STATEMENT_TIMEOUT_MS = 60_000;
const MAX_STARTS = 5;
const SEGMENTS_AHEAD = 3;

const REACHED = `
select pg_catalog.pg_last_wal_replay_lsn()::pg_catalog.text as lsn,
  pg_catalog.date_part('epoch', pg_catalog.pg_last_xact_replay_timestamp()) * 1000 as "atMs"`;
const DATABASES =
  "select datname as name from pg_catalog.pg_database where datallowconn and datconnlimit <> -2";
/** A table of that name that is not a superuser's could have a trigger. */
const HAS_OPERATIONS = `
select from pg_catalog.pg_class as c join pg_catalog.pg_roles as r on r.oid = c.relowner
where c.oid = pg_catalog.to_regclass('pgraft.applied_entries') and r.rolsuper`;

/** The state that a recovery has reached. */
export interface RecoveredState {
  readonly lsn: Lsn;
  /** The time of the last commit; null if none was replayed. */
  readonly atMs: number | null;
}

interface Recovery {
  readonly plan: RestorePlan;
  readonly manifest: BackupManifest;
  readonly site: TemporaryServerSite;
  readonly feed: WalFeed;
}

function stopSettings(stop: RecoveryStop): Record<string, string> {
  if (stop.kind === "time") {
    return {
      recovery_target_time: new Date(stop.atMs).toISOString().replace(
        "Z",
        "+00",
      ),
      recovery_target_inclusive: "on",
    };
  }
  return stop.kind === "lsn"
    ? {
      recovery_target_lsn: formatLsn(stop.lsn),
      recovery_target_inclusive: "off",
    }
    : {};
}

async function query<T>(
  server: TemporaryServer,
  { superuser }: BackupManifest,
  database: string,
  text: string,
): Promise<T[]> {
  const session = await server.connect(superuser, database);
  return await session.run<T>(text, [], STATEMENT_TIMEOUT_MS).finally(() =>
    session.end()
  );
}

/** The new cluster numbers its SQL operations from the start, and would take those with a known number for done. */
async function forgetOperations(
  server: TemporaryServer,
  manifest: BackupManifest,
): Promise<void> {
  for (
    const { name } of await query<{ name: string }>(
      server,
      manifest,
      "postgres",
      DATABASES,
    )
  ) {
    if ((await query(server, manifest, name, HAS_OPERATIONS)).length > 0) {
      await query(server, manifest, name, "truncate pgraft.applied_entries");
    }
  }
}

/** Returns the errors of a server that gives up. */
async function replay(
  { plan, manifest, site, feed }: Recovery,
  stop: RecoveryStop,
): Promise<RecoveredState | string> {
  await using server = await startTemporaryServer(site, {
    ...stopSettings(stop),
    recovery_target_timeline: String(headOfHistory(plan.wal.history).timeline),
    recovery_target_action: "promote",
    // A hot standby stops at each limit that the primary has raised.
    hot_standby: "off",
  }, feed.provide);
  if (!await server.untilReady()) {
    const errors = await server.ended;
    feed.requireNothingWithheld();
    return errors;
  }
  const [row] = await query<{ lsn: string; atMs: number | null }>(
    server,
    manifest,
    "postgres",
    REACHED,
  );
  const lsn = requireLsn(row?.lsn);
  if (stop.kind === "latest") {
    feed.requireNothingWithheld();
    // PostgreSQL takes a damaged record for the end.
    if (!feed.isEnd(lsn)) {
      throw new Error(
        `The archived WAL is damaged after ${
          formatLsn(lsn)
        }. Restore to that position, or from a later backup`,
      );
    }
  }
  if (site.purpose === "node") await forgetOperations(server, manifest);
  await server.stop();
  return { lsn, atMs: row?.atMs ?? null };
}

async function recover(recovery: Recovery): Promise<RecoveredState> {
  let { stop } = recovery.plan;
  for (let starts = 1;; starts++) {
    const result = await replay(recovery, stop);
    if (typeof result !== "string") return result;
    // The plan has shown that the WAL reaches the stop. So without a record after it, all of the WAL is wanted.
    const isAtEnd = result.includes(
      "recovery ended before configured recovery target",
    );
    // The primary has raised this limit, and the next start reads it from pg_control.
    const isAtLimit = result.includes(
      "maximum number of prepared transactions",
    );
    if (starts === MAX_STARTS || !isAtEnd && !isAtLimit) {
      throw new Error(
        `PostgreSQL could not recover backup ${recovery.plan.backup.id}: ${result}`,
      );
    }
    if (isAtEnd) stop = { kind: "latest" };
  }
}

/** A copy must not write to the archive of the cluster that it came from, whatever `ALTER SYSTEM` has set there. */
async function removeArchiveSettings(dataDir: string): Promise<void> {
  const path = join(dataDir, "postgresql.auto.conf");
  await Deno.writeTextFile(
    path,
    (await Deno.readTextFile(path)).replaceAll(/^\s*archive_.*/gim, ""),
  );
}

/** Restores a plan into an empty directory, which then holds a primary that was shut down cleanly. */
export async function restoreDatabase(
  plan: RestorePlan,
  manifest: BackupManifest,
  site: TemporaryServerSite,
): Promise<RecoveredState> {
  await unpackBackup(plan, manifest, site);
  await Deno.writeTextFile(join(site.dataDir, "recovery.signal"), "");
  await removeArchiveSettings(site.dataDir);
  await using feed = createWalFeed(plan, site);
  const reached = await recover({ plan, manifest, site, feed });
  if (site.purpose === "node") await syncRestoredData(site);
  return reached;
}

/** Writes a backup with the archived WAL after it, so that a standby needs no `restore_command`. */
export async function restoreForStandby(
  plan: RestorePlan,
  site: RestoreSite,
): Promise<void> {
  const { backup, stretch, wal: { history, segmentBytes } } = plan;
  await unpackBackup(plan, await readPlannedManifest(plan), site);
  await using feed = createWalFeed(plan, site);
  const segments = numbersBetween(
    segmentOf(backup.startLsn, segmentBytes),
    Math.ceil(stretch.endLsn / segmentBytes),
  );
  const names = [
    ...history.map(({ timeline }) => historyFileName(timeline)),
    ...segments.map((segment) =>
      walSegmentName(
        timelineOfSegment(history, segment, segmentBytes),
        segment,
        segmentBytes,
      )
    ),
  ];
  for (const name of names) {
    const bytes = await feed.provide(name);
    if (bytes) {
      await Deno.writeFile(join(site.dataDir, "pg_wal", name), bytes, {
        mode: 0o600,
      });
    }
  }
  feed.requireNothingWithheld();
  await syncRestoredData(site);
}

/** Gives archived WAL to a recovery. */
interface WalFeed extends AsyncDisposable {
  readonly provide: ProvideWalFile;
  /** Throws if WAL was held back because its replay would do harm. */
  requireNothingWithheld(): void;
  /** Whether a recovery that ended here has replayed every record. */
  isEnd(lsn: Lsn): boolean;
}

function createDownloads(
  { wal, stretch: { endLsn } }: RestorePlan,
): AsyncDisposable & { read(segment: number): Promise<Uint8Array> } {
  const started = new Map<number, Promise<Uint8Array>>();
  return {
    async read(segment): Promise<Uint8Array> {
      const wanted = [
        ...numbersBetween(
          segment,
          Math.min(
            segment + SEGMENTS_AHEAD,
            Math.ceil(endLsn / wal.segmentBytes),
          ),
        ),
      ];
      for (const [number, download] of started) {
        if (wanted.includes(number)) continue;
        await download.catch(() => {});
        started.delete(number);
      }
      for (const number of wanted.filter((one) => !started.has(one))) {
        const download = wal.readSegment(number, endLsn);
        // It fails the recovery only if that comes so far.
        download.catch(() => {});
        started.set(number, download);
      }
      return await present(started.get(segment), "a download");
    },
    [Symbol.asyncDispose]: async () =>
      void await Promise.allSettled(started.values()),
  };
}

/** The replay of `CREATE TABLESPACE` uses the original directory, where a running member may have its files. */
async function mayReplay(
  { kind, text: location }: NotableWalRecord,
  { purpose }: RestoreSite,
  own: Set<string>,
): Promise<boolean> {
  if (kind !== "create_tablespace" || location === "" || own.has(location)) {
    return true;
  }
  if (purpose === "temporary" || (await listNames(location)).length > 0) {
    return false;
  }
  // If this fails, PostgreSQL names the directory, and only if recovery comes so far.
  await Deno.mkdir(location, { recursive: true, mode: 0o700 }).catch(() => {});
  own.add(location);
  return true;
}

function historyFileOf(history: WalHistory, name: string): Uint8Array | null {
  const at = history.findIndex(({ timeline }) =>
    historyFileName(timeline) === name
  );
  return at > 0
    ? new TextEncoder().encode(formatWalHistory(history.slice(0, at + 1)))
    : null;
}

/** Creates the feed of a plan. */
function createWalFeed(plan: RestorePlan, site: RestoreSite): WalFeed {
  const {
    backup: { startLsn },
    stretch: { endLsn },
    wal: { history, segmentBytes },
  } = plan;
  const downloads = createDownloads(plan);
  const scanner = createWalScanner();
  const ownLocations = new Set<string>();
  const first = segmentOf(startLsn, segmentBytes);
  let unscanned = first;
  let withheld: NotableWalRecord | null = null;

  async function provideSegment(segment: number): Promise<Uint8Array | null> {
    for (; unscanned <= segment && withheld === null; unscanned++) {
      for (
        const record of scanner.scan(
          await downloads.read(unscanned),
          unscanned * segmentBytes,
          endLsn,
        )
      ) {
        if (
          record.lsn >= startLsn && !await mayReplay(record, site, ownLocations)
        ) withheld ??= record;
      }
    }
    const usableBytes = (withheld?.lsn ?? endLsn) - segment * segmentBytes;
    if (usableBytes <= 0) return null;
    await requireRestoreRoom(site, 0);
    site.onProgress(
      `Replaying WAL, ${
        percentOf(segment * segmentBytes - startLsn, endLsn - startLsn)
      }`,
    );
    return (await downloads.read(segment)).fill(0, usableBytes);
  }

  return {
    async provide(name): Promise<Uint8Array | null> {
      if (name.endsWith(".history")) return historyFileOf(history, name);
      const segment = segmentOfName(name, segmentBytes);
      const isArchived = segment >= first && segment * segmentBytes < endLsn &&
        name ===
          walSegmentName(
            timelineOfSegment(history, segment, segmentBytes),
            segment,
            segmentBytes,
          );
      return isArchived ? await provideSegment(segment) : null;
    },
    requireNothingWithheld(): void {
      if (withheld === null) return;
      throw new Error(
        `The WAL at ${
          formatLsn(withheld.lsn)
        } makes a tablespace in ${withheld.text}, where another database may have its files. ` +
          "Choose a time before that or after the next backup, or restore a node on which that directory is empty",
      );
    },
    isEnd: (lsn) =>
      unscanned * segmentBytes >= endLsn && lsn > scanner.lastRecordLsn(),
    [Symbol.asyncDispose]: downloads[Symbol.asyncDispose],
  };
}
