/**
 * A backup repository in a directory, with one small archive "a" that has seen a failover.
 *
 * It has the full backup 1 and the incremental backup 2, from the days 1 and 2. Timeline 2 has WAL up to day 7. The
 * failover on day 8 forked timeline 3 off shortly after day 3, and that has WAL up to day 11.
 *
 * @module
 */
import { assertRejects } from "@std/assert";
import { join } from "node:path";
import { messageOf, present } from "../../../../base/mod.ts";
import {
  createArchiveMetadata,
  headOfHistory,
  historyUpTo,
  type ObjectStore,
  type RestoreTarget,
  walFolderName,
} from "../../../../pg/backup/archive/mod.ts";
import { generateBackupKey } from "../../../../server/backup/key_files.ts";
import {
  accessRepository,
  type BackupRepository,
  createRepositoryMarker,
  type RepositoryAccess,
} from "../../../../server/backup/repository/repository.ts";
import { findRestorePlan } from "../../../../server/backup/restore/find_plan.ts";
import type { NodeConfig } from "../../../../server/platform/config/node_config.ts";
import {
  addSampleBackup,
  addSampleWal,
  backupDay,
  sampleArchive,
  sampleBackup,
  type SampleWal,
  sampleWalKey,
} from "../../pg/archive/archive_kit.ts";
import { openAsWriter } from "./writer_kit.ts";

/** The size of a WAL segment. */
export const SEGMENT = 4096;
/** The keys with which the archive was written. */
export const KEYS = [generateBackupKey()];
/** Where the archived WAL of the abandoned timeline 2 ends. */
export const TIMELINE_2_END = 2 * SEGMENT + 900;
/** Where the archived WAL of the current timeline 3 ends. */
export const TIMELINE_3_END = 3 * SEGMENT + 90;

/** The archive's timelines. */
export const HISTORY = [
  { timeline: 1, beginLsn: 0 },
  { timeline: 2, beginLsn: 8, beganAtMs: backupDay(0) },
  { timeline: 3, beginLsn: 2 * SEGMENT + 100, beganAtMs: backupDay(8) },
];

const WAL: readonly SampleWal[] = [
  { timeline: 2, startLsn: 0, endLsn: SEGMENT, atMs: backupDay(2.5) },
  { timeline: 2, startLsn: SEGMENT, endLsn: 2 * SEGMENT, atMs: backupDay(3) },
  { timeline: 2, startLsn: 2 * SEGMENT, endLsn: TIMELINE_2_END, atMs: backupDay(7) },
  { timeline: 3, startLsn: 2 * SEGMENT, endLsn: 3 * SEGMENT, atMs: backupDay(9) },
  { timeline: 3, startLsn: 3 * SEGMENT, endLsn: 3 * SEGMENT + 50, atMs: backupDay(10) },
  { timeline: 3, startLsn: 3 * SEGMENT + 50, endLsn: TIMELINE_3_END, atMs: backupDay(11) },
];

function walFileAt(index: number): string {
  return `a/${sampleWalKey(present(WAL.at(index), "an object"))}`;
}

/** The paths of WAL objects in the repository. */
export const WAL_FILES = {
  first: walFileAt(0),
  second: walFileAt(1),
  secondNewest: walFileAt(-2),
  newest: walFileAt(-1),
};

/** What the cluster's replicated state says about the archive. */
export const ARCHIVE = sampleArchive({
  history: HISTORY,
  position: { timeline: 3, folder: walFolderName(2, 3, 0), lsn: TIMELINE_3_END, atMs: backupDay(11) },
  backups: [sampleBackup(1), sampleBackup(2, { parent: "1", extras: ["base/2/kv"] })],
});

/** The backup that a restore starts from, and how far it can replay WAL. */
export interface PlanOutline {
  readonly backup: string;
  readonly timeline: number;
  readonly endLsn: number;
}

/** The plan for the latest state if nothing is lost. */
export const COMPLETE_RESTORE: PlanOutline = { backup: "2", timeline: 3, endLsn: TIMELINE_3_END };

/** The repository with the archive. Paths are relative to its directory. */
export interface ForkedArchive {
  readonly root: string;
  readonly access: RepositoryAccess;
  readonly repository: BackupRepository;
  /** The objects of the archive "a". */
  readonly store: ObjectStore;
  /** Plans a restore. */
  plan(to: RestoreTarget, options?: object): Promise<PlanOutline>;
  /** Returns the message with which planning a restore must fail. */
  refusal(to: RestoreTarget, options?: object): Promise<string>;
  /** Deletes a file. */
  lose(path: string): Promise<void>;
  /** Overwrites a file with garbage. */
  damage(path: string): Promise<void>;
}

/** Runs a test with a new copy of the repository. */
export async function withForkedArchive(run: (fixture: ForkedArchive) => Promise<void>): Promise<void> {
  const root = await Deno.makeTempDir({ prefix: "pgraft-losses-" });
  try {
    using access = await accessRepository(root, {} as NodeConfig["backup"], new AbortController().signal);
    await createRepositoryMarker(access, "shop");
    const repository = await openAsWriter(root, KEYS);
    const store = repository.archive("a");
    for (const timeline of [2, 3]) {
      await createArchiveMetadata(store, { ...ARCHIVE, history: historyUpTo(HISTORY, timeline) });
    }
    for (const backup of ARCHIVE.backups) await addSampleBackup(store, ARCHIVE, backup);
    for (const wal of WAL) await addSampleWal(store, wal);

    const plan: ForkedArchive["plan"] = async (to, options) => {
      const choice = { to, archive: null, from: null, oldKeys: false, unverified: false, ...options };
      const { backup, wal, stretch } = (await findRestorePlan(access, KEYS, choice)).plan;
      return { backup: backup.id, timeline: headOfHistory(wal.history).timeline, endLsn: stretch.endLsn };
    };
    await run({
      root,
      access,
      repository,
      store,
      plan,
      refusal: async (to, options) => messageOf(await assertRejects(() => plan(to, options))),
      lose: (path) => Deno.remove(join(root, path)),
      damage: (path) => Deno.writeTextFile(join(root, path), "rot"),
    });
  } finally {
    await Deno.remove(root, { recursive: true });
  }
}
