// Tests the schedule and the retention of backups.
//
// Times are days since the start time of backups on Sunday, 3 January. `sampleBackup(day)` is a full backup with its
// day as its ID, which starts near LSN 100 * day. `sampleArchive()` has backup 0, and had a test restore on day 0.
//
// `POLICY` takes a backup each day, and a full backup and a test restore each Sunday. It retains two full backups, and
// a recovery window of 14 days. A "kept" backup was marked by an operator. An "abandoned" one is on a timeline that a
// failover has left. To "trim" a backup is to keep it without later WAL, which makes it "standalone".
//
// `assertWording()` compares a whole text with its snapshot.

import { assertEquals, assertStringIncludes } from "@std/assert";
import { numbersBetween, present } from "../../../base/mod.ts";
import {
  backupDay,
  SAMPLE_BACKUP_POLICY as POLICY,
  sampleArchive,
  sampleBackup,
  sampleBackupJob,
  usableRepositoryReport,
} from "../../../tests/kits/pg/archive/archive_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { parentForIncremental, whyNotDelete } from "./catalog.ts";
import { commonBackupPolicy, dueBackupTask } from "./schedule.ts";
import { applyArchiveCommand } from "./reducer.ts";
import { dueExpiry, dueFormerArchive } from "./retention.ts";
import { type BackupPolicy, type BaseBackup, NO_ARCHIVE, type WalArchive } from "./types.ts";

const assertWording = wordingOf(import.meta.url);

/** The kind of job that is due on a day, if the archive differs from the sample in this way. */
function dueOn(day: number, archive: Partial<WalArchive> = {}, policy = POLICY): string | null {
  return dueBackupTask(sampleArchive(archive), policy, backupDay(day))?.kind ?? null;
}

function fullBackups(...days: number[]): BaseBackup[] {
  return days.map((day) => sampleBackup(day));
}

Deno.test("a full backup is due if there is no backup", () => {
  assertEquals(dueOn(0, { backups: [] }), "full");
});

Deno.test("an incremental backup is due at the start time from Monday to Saturday", () => {
  assertEquals(dueOn(0.999), null);
  assertEquals(dueOn(1), "incremental");
  assertEquals(dueOn(6), "incremental");
});

Deno.test("a full backup is due on Sunday", () => {
  assertEquals(dueOn(7), "full");
});

Deno.test("a test restore is due after a backup has ended on Sunday, even if that began on Saturday", () => {
  assertEquals(dueOn(7.1, { backups: [sampleBackup(7)] }), "test");
  assertEquals(dueOn(7.1, { backups: [sampleBackup(6, { endedAtMs: backupDay(7) })] }), "test");
});

Deno.test("nothing is due while WAL archiving fails", () => {
  assertEquals(dueOn(1, { trouble: "away" }), null);
});

Deno.test("nothing is due while a job runs", () => {
  assertEquals(dueOn(1, { jobs: [sampleBackupJob("test")] }), null);
});

Deno.test("a failed backup is retried after a delay", () => {
  const failedOnDay1 = { jobs: [sampleBackupJob("full", backupDay(1))] };

  // The delay is 10 s, and 0.001 days are 86 s. It is Monday, so the new backup is incremental.
  assertEquals(dueOn(1, failedOnDay1), null);
  assertEquals(dueOn(1.001, failedOnDay1), "incremental");
});

const TEST_FAILED_ON_DAY_0 = { jobs: [sampleBackupJob("test", backupDay(0))], tested: null };

Deno.test("a failed test restore is retried after a delay", () => {
  // The delay is 10 minutes. These times are 86 s and 2.4 hours after the failure.
  assertEquals(dueOn(0.001, TEST_FAILED_ON_DAY_0), null);
  assertEquals(dueOn(0.1, TEST_FAILED_ON_DAY_0), "test");
});

Deno.test("a failing test restore does not hold up the next backup", () => {
  assertEquals(dueOn(1, TEST_FAILED_ON_DAY_0), "incremental");
});

Deno.test("a full backup is due at once if WAL after the newest backup is missing or damaged", () => {
  // Backup 0 ends at LSN 20.
  assertEquals(dueOn(0.5, { gaps: [{ fromLsn: 50, toLsn: 60, afterMs: 0, why: "" }] }), "full");
  assertEquals(dueOn(0.5, { damaged: [{ kind: "wal", fromLsn: 50, toLsn: 60, why: "" }] }), "full");
});

Deno.test("a full backup is due at once if the newest backup is incomplete", () => {
  assertEquals(dueOn(0.5, { missing: [{ kind: "backup", id: "0", why: "" }] }), "full");
});

Deno.test("a full backup is due at once if the newest backup is damaged, although an older one is intact", () => {
  assertEquals(dueOn(0.5, { backups: fullBackups(0, 0.2), damaged: [{ kind: "backup", id: "0.2", why: "" }] }), "full");
});

Deno.test("a backup that is dated in the future does not stop the schedule", () => {
  // That backup is in another week than day 1, so this week still lacks its full backup.
  assertEquals(dueOn(1, { backups: [sampleBackup(30)] }), "full");
});

Deno.test("without a schedule, only the first backup after a recovery is due", () => {
  const unscheduled = { ...POLICY, intervalMs: 0, testIntervalMs: 0 };

  assertEquals(dueOn(30, {}, unscheduled), null);
  assertEquals(dueOn(30, { backups: [], origin: { id: "z", closedBy: "recovery" } }, unscheduled), "full");
});

/**
 * Retention trusts the clock only as far as the last two backups confirm it, so this adds two. They are abandoned, so
 * that they satisfy no retention setting.
 */
function confirmedOn(day: number, archive: WalArchive): WalArchive {
  const later = ["x", "y"].map((id) => sampleBackup(day, { id, isAbandoned: true }));
  return { ...archive, backups: [...archive.backups, ...later] };
}

/** The next step of retention on day 30, when the recovery window begins on day 16. */
function expiryOf(backups: BaseBackup[], policy = POLICY): ReturnType<typeof dueExpiry> {
  return dueExpiry(confirmedOn(30, sampleArchive({ backups })), policy, backupDay(30));
}

const INCREMENTAL_ON_BACKUP_1 = sampleBackup(2, { parent: "1" });

Deno.test("nothing expires while there are fewer than two full backups", () => {
  assertEquals(expiryOf([]), null);
  assertEquals(expiryOf(fullBackups(0)), null);
});

Deno.test("no backup expires within the recovery window", () => {
  assertEquals(expiryOf(fullBackups(17, 18, 19)), null);
});

Deno.test("all but two full backups expire before the recovery window", () => {
  assertEquals(expiryOf(fullBackups(0, 1, 2, 3)), { type: "delete", ids: ["0", "1"] });
});

Deno.test("the last backup before the recovery window stays", () => {
  // A recovery to day 16, where the window begins, needs backup 15.
  assertEquals(expiryOf(fullBackups(0, 15, 17, 18, 19)), { type: "delete", ids: ["0"] });
});

Deno.test("the parent of a retained backup stays", () => {
  // Backup 2 is the last one before the recovery window.
  const backups = [...fullBackups(0, 1), INCREMENTAL_ON_BACKUP_1, ...fullBackups(20, 21)];

  assertEquals(expiryOf(backups), { type: "delete", ids: ["0"] });
});

Deno.test("an incremental backup expires together with its parent", () => {
  const backups = [sampleBackup(1), INCREMENTAL_ON_BACKUP_1, ...fullBackups(3, 4)];

  assertEquals(expiryOf(backups), { type: "delete", ids: ["1", "2"] });
});

Deno.test("an abandoned or damaged backup is not one of the two retained full backups", () => {
  assertEquals(expiryOf([...fullBackups(0, 1), sampleBackup(2, { isAbandoned: true })]), null);
  assertEquals(expiryOf([...fullBackups(0, 1), sampleBackup(2, { damage: "rot" })]), null);
});

Deno.test("an abandoned backup expires like any other", () => {
  assertEquals(expiryOf([sampleBackup(2, { isAbandoned: true }), ...fullBackups(3, 4)]), {
    type: "delete",
    ids: ["2"],
  });
});

Deno.test("the newest tested backup is trimmed instead of deleted", () => {
  assertEquals(expiryOf([sampleBackup(0, { isTested: true }), ...fullBackups(2, 3)]), { type: "trim", ids: ["0"] });
});

Deno.test("a trimmed tested backup stays until a newer one passes its test", () => {
  const trimmed = sampleBackup(0, { isTested: true, isStandalone: true });

  assertEquals(expiryOf([trimmed, ...fullBackups(2, 3)]), null);
  assertEquals(expiryOf([trimmed, sampleBackup(20, { isTested: true })]), { type: "delete", ids: ["0"] });
});

Deno.test("a kept backup and its parent are trimmed instead of deleted", () => {
  const backups = [sampleBackup(1), { ...INCREMENTAL_ON_BACKUP_1, isKept: true }, ...fullBackups(3, 4)];

  assertEquals(expiryOf(backups), { type: "trim", ids: ["1", "2"] });
});

Deno.test("the first backup of each recent month stays", () => {
  const november = fullBackups(-40);
  const december = fullBackups(-30, -20);
  const january = fullBackups(0, 1, 2, 3);

  // Day 30 is in February, so the three months begin with December.
  const expiry = expiryOf([...november, ...december, ...january], { ...POLICY, keepMonthly: 3 });

  assertEquals(expiry, { type: "delete", ids: ["-40", "-20", "1"] });
});

Deno.test("an incomplete monthly backup stays beside the first intact one of its month", () => {
  const december = fullBackups(-20, -15, -10);
  const archive = sampleArchive({
    backups: [...december, ...fullBackups(20, 21)],
    missing: [{ kind: "backup", id: "-20", why: "" }],
  });
  const policy = { ...POLICY, keepForMs: 0, keepFull: 1, keepMonthly: 12 };

  // December keeps -20 and -15. Backup 20 is the first of January, and 21 the newest.
  assertEquals(dueExpiry(archive, policy, backupDay(22)), { type: "delete", ids: ["-10"] });
});

/** The day on which the clock is wrong. It is arbitrary. */
const WRONG_DAY = 70;
const RECOVERY_WINDOW_DAYS = 14;
const CLOCK_ERRORS_IN_DAYS = [0, 730, 20, 3, -3, -20, -730];
/** The days of the first backups in January, February, March and April. */
const FIRST_DAYS_OF_MONTHS = [0, 29, 57, 88];

/** Applies retention steps until none is due. Monthly backups stay for a year. */
function applyRetention(archive: WalArchive, nowMs: number): WalArchive {
  const change = dueExpiry(archive, { ...POLICY, keepMonthly: 12 }, nowMs);
  if (change === null) return archive;
  const { state } = applyArchiveCommand({ ...NO_ARCHIVE, archive }, change, { index: 1, openEpoch: 2 });
  return applyRetention(present(state.archive, "an archive"), nowMs);
}

/** Takes a full backup on 110 days, with a wrong clock on `WRONG_DAY`. Returns the days of those left after each. */
function retainedAfterEachDay(errorDays: number): number[][] {
  let archive = sampleArchive({ backups: [] });
  return Array.from(numbersBetween(0, 110), (day) => {
    const { startedAtMs, endedAtMs } = sampleBackup(day === WRONG_DAY ? day + errorDays : day);
    archive = applyRetention(archive, startedAtMs);
    archive = { ...archive, backups: [...archive.backups, sampleBackup(day, { startedAtMs, endedAtMs })] };
    archive = applyRetention(archive, endedAtMs);
    return archive.backups.map(({ id }) => Number(id));
  });
}

Deno.test("a clock that is wrong during one backup expires no backup early", () => {
  for (const errorDays of CLOCK_ERRORS_IN_DAYS) {
    for (const [today, retained] of retainedAfterEachDay(errorDays).entries()) {
      const required = [...numbersBetween(0, today + 1)].filter((day) =>
        day >= today - RECOVERY_WINDOW_DAYS || FIRST_DAYS_OF_MONTHS.includes(day)
      );
      const lost = required.filter((day) => !retained.includes(day));

      assertEquals(lost, [], `${errorDays} days off, on day ${today}`);
    }
  }
});

Deno.test("a clock that is wrong during one backup does not stop retention", () => {
  // The last day is 109, so this leaves out the recovery window and a few days before it.
  const firstRecentDay = 90;
  // The wrong date may pass for another month, which retains that backup and the next.
  const excused = [WRONG_DAY, WRONG_DAY + 1];

  for (const errorDays of CLOCK_ERRORS_IN_DAYS) {
    const old = retainedAfterEachDay(errorDays).at(-1)?.filter((day) => day < firstRecentDay && !excused.includes(day));

    assertEquals(old, FIRST_DAYS_OF_MONTHS, `${errorDays} days off`);
  }
});

Deno.test("a clock that is ahead during one backup does not expire the archive from before an upgrade", () => {
  const wrongDay = 730;
  const archive = sampleArchive({ id: "b", major: 18, backups: fullBackups(2, 3, wrongDay) });

  assertEquals(
    dueFormerArchive({ ...NO_ARCHIVE, archive, former: [sampleArchive()] }, POLICY, backupDay(wrongDay)),
    null,
  );
});

const REPOSITORY_ID = "m";
/** Each node reports `POLICY`, except for these settings. An interval of 0 means never. */
const NODES_WITH_DIFFERENT_POLICIES = {
  ...NO_ARCHIVE,
  targets: {
    1: usableRepositoryReport(REPOSITORY_ID, { intervalMs: 0, keepFull: 5 }),
    2: usableRepositoryReport(REPOSITORY_ID, { testIntervalMs: 9, keepForMs: 1 }),
    3: usableRepositoryReport(REPOSITORY_ID, { keepFull: 99 }),
  },
};

Deno.test("commonBackupPolicy() takes the safest settings of the given nodes", () => {
  // The shortest interval and the longest retention win. Node 3 is not among the given nodes.
  assertEquals(commonBackupPolicy(NODES_WITH_DIFFERENT_POLICIES, [1, 2]), {
    ...POLICY,
    keepFull: 5,
    testIntervalMs: 9,
  });
});

Deno.test("commonBackupPolicy() returns null if none of the given nodes has a repository", () => {
  assertEquals(commonBackupPolicy(NODES_WITH_DIFFERENT_POLICIES, [4]), null);
});

/**
 * Whether the former archive, from before an upgrade from PostgreSQL 15 to 18, expires on a day. By default it is the
 * sample archive, and the current one has a tested backup from day 2 and another from day 7.
 */
function formerExpiresOn(
  day: number,
  { former, current, policy }: {
    former?: Partial<WalArchive>;
    current?: Partial<WalArchive>;
    policy?: Partial<BackupPolicy>;
  } = {},
): boolean {
  const backups = [sampleBackup(2, { isTested: true }), sampleBackup(7)];
  const archive = confirmedOn(day, sampleArchive({ id: "b", major: 18, backups, ...current }));
  const formerArchive = sampleArchive(former);
  const due = dueFormerArchive(
    { ...NO_ARCHIVE, archive, former: [formerArchive] },
    { ...POLICY, ...policy },
    backupDay(day),
  );
  if (due) assertEquals(due.id, formerArchive.id);
  return due !== null;
}

Deno.test("a former archive expires once the recovery window begins after the first new backup", () => {
  // The first new backup is from day 2, and the window is 14 days long.
  assertEquals(formerExpiresOn(15.9), false);
  assertEquals(formerExpiresOn(16.1), true);
});

Deno.test("a former archive stays while its WAL reaches into the recovery window", () => {
  // On day 16.1, the window begins on day 2.1.
  const position = { timeline: 2, folder: "", lsn: 4000, atMs: backupDay(3) };

  assertEquals(formerExpiresOn(16.1, { former: { position } }), false);
});

Deno.test("a former archive stays while the current one has too few full backups", () => {
  assertEquals(formerExpiresOn(99, { current: { backups: [] }, policy: { keepFull: 1 } }), false);
  assertEquals(formerExpiresOn(99, { policy: { keepFull: 3 } }), false);
});

Deno.test("a former archive stays while the current one lacks WAL in the recovery window", () => {
  // The gap is between backups 2 and 7.
  const gaps = [{ fromLsn: 300, toLsn: 310, afterMs: 0, why: "" }];

  assertEquals(formerExpiresOn(16.1, { current: { gaps }, policy: { keepFull: 1 } }), false);
});

Deno.test("a former archive stays while it has a kept backup", () => {
  assertEquals(formerExpiresOn(999, { former: { backups: [sampleBackup(0, { isKept: true })] } }), false);
});

Deno.test("a former archive stays until its monthly backup is too old", () => {
  // Its backup is from January. Day 40 is in February, and day 70 in March.
  assertEquals(formerExpiresOn(40, { policy: { keepMonthly: 2 } }), false);
  assertEquals(formerExpiresOn(70, { policy: { keepMonthly: 2 } }), true);
});

Deno.test("a former archive stays while it has the only tested backup", () => {
  const former = { backups: [sampleBackup(0, { isTested: true })] };

  assertEquals(formerExpiresOn(99, { former, current: { backups: fullBackups(2, 7) } }), false);
  assertEquals(formerExpiresOn(99, { former }), true);
});

Deno.test("no former archive expires after the upgrade was rolled back", () => {
  assertEquals(formerExpiresOn(99, { former: { major: 15 }, current: { major: 15 } }), false);
  assertEquals(formerExpiresOn(99, { former: { major: 18 }, current: { major: 15 } }), false);
});

const GAP_AFTER_ALL_BACKUPS = sampleArchive({
  backups: [sampleBackup(0, { isTested: true }), sampleBackup(1, { isTested: true }), ...fullBackups(2, 3)],
  gaps: [{ fromLsn: 500, toLsn: 600, afterMs: 0, why: "" }],
});

Deno.test("after a WAL gap, only the newest tested and the newest restorable backup cannot be deleted", async (t) => {
  assertEquals(whyNotDelete(GAP_AFTER_ALL_BACKUPS, ["0"]), null);
  assertEquals(whyNotDelete(GAP_AFTER_ALL_BACKUPS, ["2"]), null);

  const whyNot1 = present(whyNotDelete(GAP_AFTER_ALL_BACKUPS, ["1"]), "a reason");
  assertStringIncludes(whyNot1, "the newest tested backup");
  await assertWording(t, whyNot1);

  const whyNot3 = present(whyNotDelete(GAP_AFTER_ALL_BACKUPS, ["3"]), "a reason");
  assertStringIncludes(whyNot3, "the newest restorable backup");
  await assertWording(t, whyNot3);
});

Deno.test("after a WAL gap, all but the newest tested and the newest restorable backup expire", () => {
  const policy = { ...POLICY, keepForMs: 0, keepFull: 1 };

  assertEquals(dueExpiry(GAP_AFTER_ALL_BACKUPS, policy, backupDay(30)), { type: "delete", ids: ["0", "2"] });
});

/** The ID of the parent for an incremental backup, if the newer of backups 0 and 1 has these properties. */
function parentIdIfNewest(properties: Partial<BaseBackup>): string | null {
  const archive = sampleArchive({ backups: [sampleBackup(0), sampleBackup(1, properties)] });
  return parentForIncremental(archive, sampleBackup(0).incarnation)?.id ?? null;
}

Deno.test("the parent of an incremental backup is the newest backup that is not abandoned", () => {
  assertEquals(parentIdIfNewest({}), "1");
  assertEquals(parentIdIfNewest({ isAbandoned: true }), "0");
});

Deno.test("there is no parent if the newest backup is of another data directory", () => {
  // `incarnation` is the ID of a data directory, which is 1 for the sample backups.
  assertEquals(parentIdIfNewest({ incarnation: 2 }), null);
});

Deno.test("there is no parent if the newest backup has a corrupt page or a retired key", () => {
  assertEquals(parentIdIfNewest({ badPage: "Block 7" }), null);
  assertEquals(parentIdIfNewest({ hasOldKey: true }), null);
});
