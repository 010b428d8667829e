import {
  forEachInParallel,
  formatLsn,
  type Lsn,
  messageOf,
} from "../../base/mod.ts";
import {
  type ArchivedWal,
  openArchivedWal,
  type WalStretch,
} from "./archived_wal.ts";
import { backupChain, findBackup } from "./catalog.ts";
import { timelineEndLsn } from "./history.ts";
import {
  backupKeys,
  newestArchivedTimeline,
  readArchivedHistory,
  readJsonObject,
} from "./keys.ts";
import type { ObjectStore } from "./object_store.ts";
import type { BaseBackup } from "./types.ts";
import { createWalScanner } from "./wal_records.ts";

const MAX_READS = 8;

/** Where recovery stops: after the last commit up to a time, or before a position. */
export type RecoveryStop =
  | { readonly kind: "latest" }
  | { readonly kind: "time"; readonly atMs: number }
  | { readonly kind: "lsn"; readonly lsn: Lsn };

/** What an operator asks for. A name is that of a backup, or one given to `pg_create_restore_point()`. */
export type RestoreTarget = RecoveryStop | {
  readonly kind: "name";
  readonly name: string;
};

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
export async function readArchiveContent(
  store: ObjectStore,
  segmentBytes: number,
): Promise<ArchiveContent | null> {
  const backups: BaseBackup[] = [];
  const ids = (await store.list("catalog")).filter((name) =>
    /^[\d-]+$/.test(name)
  );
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
  if (backups.length === 0 && refused.length > 0) {
    throw new Error(refused.at(-1)?.why);
  }
  if (backups.length === 0) return null;
  backups.sort((a, b) => a.timeline - b.timeline || a.endLsn - b.endLsn);
  const history = await readArchivedHistory(
    store,
    await newestArchivedTimeline(store),
  );
  return {
    store,
    backups,
    refused,
    wal: await openArchivedWal(store, history, segmentBytes),
  };
}

/** One plan for each backup that can be restored, oldest first. */
function plansOf(
  { store, backups, wal }: ArchiveContent,
  stop: RecoveryStop,
): RestorePlan[] {
  return backups.flatMap((backup) => {
    const firstLsn = backup.startLsn - backup.startLsn % wal.segmentBytes;
    const stretch = wal.stretches.find(({ startLsn, endLsn }) =>
      startLsn <= firstLsn && endLsn >= backup.endLsn
    );
    const chain = backupChain(backups, backup);
    const isOnHistory =
      backup.endLsn <= timelineEndLsn(wal.history, backup.timeline);
    return stretch && isOnHistory && chain.length > 0
      ? [{ store, backup, chain, wal, stretch, stop }]
      : [];
  });
}

function reachesStop({ backup, stretch, stop }: RestorePlan): boolean {
  if (stop.kind === "time") {
    return backup.endedAtMs <= stop.atMs && stop.atMs <= stretch.atMs;
  }
  return stop.kind === "latest" ||
    backup.endLsn <= stop.lsn && stop.lsn <= stretch.endLsn;
}

/** Chooses the newest backup from which the target can be reached; null if there is none. */
export async function planRestore(
  content: ArchiveContent,
  target: RestoreTarget,
): Promise<RestorePlan | null> {
  if (target.kind !== "name") {
    return plansOf(content, target).findLast(reachesStop) ?? null;
  }
  const named = findBackup(content.backups, target.name);
  if (!named) return await planRestorePoint(content, target.name);
  const { store } = content;
  const wal = await openArchivedWal(
    store,
    await readArchivedHistory(store, named.timeline),
    content.wal.segmentBytes,
  );
  return plansOf({ ...content, wal }, { kind: "lsn", lsn: named.endLsn }).find((
    { backup },
  ) => backup === named) ?? null;
}

/** Reads the WAL after each backup, the newest first, to find the last restore point of that name. */
async function planRestorePoint(
  content: ArchiveContent,
  name: string,
): Promise<RestorePlan | null> {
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
      const records = scanner.scan(
        await readSegment(segment, endLsn),
        segment * segmentBytes,
        endLsn,
      );
      lsn = records.findLast(({ kind, text }) =>
        kind === "restore_point" && text === name
      )?.lsn ?? lsn;
    }
    if (lsn >= backup.endLsn) return { ...plan, stop: { kind: "lsn", lsn } };
    searchedLsn = backup.endLsn;
  }
  return null;
}

/** Says which times and positions can be restored, one line for each stretch of WAL. */
export function describeRestorable(content: ArchiveContent): string[] {
  return plansOf(content, { kind: "latest" }).filter((plan, at, all) =>
    plan.stretch !== all[at - 1]?.stretch
  ).map(({ backup, stretch }) => {
    const times = [backup.endedAtMs, stretch.atMs].map((atMs) =>
      new Date(atMs).toISOString()
    );
    return `${
      stretch.atMs < backup.endedAtMs
        ? `backup ${backup.id}`
        : times.join(" to ")
    } (${formatLsn(backup.endLsn)} to ${formatLsn(stretch.endLsn)})`;
  });
}
