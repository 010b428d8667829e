// Tests the schedule and the retention of backups. Times are days since a Sunday's backup, and a backup's ID is its
// day. The sample policy keeps two full backups and 14 days.

import { assertEquals } from "@std/assert";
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

Deno.test("dueBackupTask() follows the calendar, and waits after a failure", () => {
  const gaps = [{ fromLsn: 50, toLsn: 60, afterMs: 0, why: "" }];
  const failed = { jobs: [sampleBackupJob("full", backupDay(1))] };
  const badTest = { jobs: [sampleBackupJob("test", backupDay(0))], tested: null };
  const slow = [sampleBackup(6, { endedAtMs: backupDay(7) })];
  const cases: [name: string, archive: Partial<WalArchive>, day: number, dueTask: string | null][] = [
    ["no backup", { backups: [] }, 0, "full"],
    ["before the start time", {}, 0.999, null],
    ["at the start time", {}, 1, "incremental"],
    ["Saturday", {}, 6, "incremental"],
    ["Sunday", {}, 7, "full"],
    ["after Sunday's backup", { backups: [sampleBackup(7)] }, 7.1, "test"],
    ["after a slow backup", { backups: slow }, 7.1, "test"],
    ["a gap", { gaps }, 0.5, "full"],
    ["trouble", { trouble: "away" }, 1, null],
    ["a job runs", { jobs: [sampleBackupJob("test")] }, 1, null],
    ["just failed", failed, 1, null],
    ["failed a while ago", failed, 1.001, "incremental"],
    ["a test has just failed", badTest, 0.001, null],
    ["a test is repeated", badTest, 0.1, "test"],
    ["the night after a failed test", badTest, 1, "incremental"],
    ["a part is missing", { missing: [{ kind: "backup", id: "0", why: "" }] }, 0.5, "full"],
    [
      "only the newest backup is damaged",
      { backups: [sampleBackup(0), sampleBackup(0.2)], damaged: [{ kind: "backup", id: "0.2", why: "" }] },
      0.5,
      "full",
    ],
    ["WAL is damaged", { damaged: [{ kind: "wal", fromLsn: 50, toLsn: 60, why: "" }] }, 0.5, "full"],
    ["a clock ran ahead", { backups: [sampleBackup(30)] }, 1, "full"],
  ];

  for (const [name, archive, day, expected] of cases) {
    const task = dueBackupTask(sampleArchive(archive), POLICY, backupDay(day));
    assertEquals(task?.kind ?? null, expected, name);
  }
});

Deno.test("dueBackupTask() without a schedule takes only the first backup after a recovery", () => {
  const never = { ...POLICY, intervalMs: 0, testIntervalMs: 0 };
  assertEquals(dueBackupTask(sampleArchive(), never, backupDay(30)), null);

  const recovered = sampleArchive({ backups: [], origin: { id: "z", closedBy: "recovery" } });
  assertEquals(dueBackupTask(recovered, never, backupDay(30))?.kind, "full");
});

/** Adds two backups that confirm the date. They are abandoned, so that they satisfy no retention setting. */
function confirmedOn(day: number, archive: WalArchive): WalArchive {
  const later = ["x", "y"].map((id) => sampleBackup(day, { id, isAbandoned: true }));
  return { ...archive, backups: [...archive.backups, ...later] };
}

/** A full backup for each of the days. */
function full(...days: number[]): BaseBackup[] {
  return days.map((day) => sampleBackup(day));
}

/** The IDs that expire on day 30, preceded by "trim" if they only lose their WAL. */
function expiryOf(backups: BaseBackup[], policy: BackupPolicy): string[] {
  const change = dueExpiry(confirmedOn(30, sampleArchive({ backups })), policy, backupDay(30));
  return change && "ids" in change ? [...change.type === "trim" ? ["trim"] : [], ...change.ids] : [];
}

Deno.test("dueExpiry() keeps backups by age and number, and those that are parents, last tested or marked as kept", () => {
  const child = sampleBackup(2, { parent: "1" });
  const abandoned = sampleBackup(2, { isAbandoned: true });
  const cases: [string, BaseBackup[], string[]][] = [
    ["none", [], []],
    ["too few", full(0), []],
    ["young", full(17, 18, 19), []],
    ["by number", full(0, 1, 2, 3), ["0", "1"]],
    ["the last before the window", full(0, 15, 17, 18, 19), ["0"]],
    ["a parent", [...full(0, 1), child, ...full(20, 21)], ["0"]],
    ["a whole chain", [...full(1), child, ...full(3, 4)], ["1", "2"]],
    ["abandoned ones do not count", [...full(0, 1), abandoned], []],
    ["abandoned ones expire", [abandoned, ...full(3, 4)], ["2"]],
    ["damaged ones do not count", [...full(0, 1), sampleBackup(2, { damage: "rot" })], []],
    ["the newest tested one loses its WAL", [sampleBackup(0, { isTested: true }), ...full(2, 3)], ["trim", "0"]],
    ["and then stays", [sampleBackup(0, { isTested: true, isStandalone: true }), ...full(2, 3)], []],
    [
      "until a newer one passes",
      [sampleBackup(0, { isTested: true, isStandalone: true }), sampleBackup(20, { isTested: true })],
      ["0"],
    ],
    ["a kept one has its parent", [...full(1), { ...child, isKept: true }, ...full(3, 4)], ["trim", "1", "2"]],
  ];

  for (const [name, backups, expected] of cases) {
    assertEquals(expiryOf(backups, POLICY), expected, name);
  }
});

Deno.test("dueExpiry() keeps the first backup of each recent month", () => {
  // Day 30 is in February.
  assertEquals(expiryOf(full(-40, -30, -20, 0, 1, 2, 3), { ...POLICY, keepMonthly: 3 }), ["-40", "-20", "1"]);
});

Deno.test("a monthly backup with a missing object stays, and so does the first intact one of its month", () => {
  const backups = [-20, -15, -10, 20, 21].map((day) => sampleBackup(day));
  const archive = sampleArchive({ backups, missing: [{ kind: "backup", id: "-20", why: "" }] });
  const policy = { ...POLICY, keepForMs: 0, keepFull: 1, keepMonthly: 12 };

  assertEquals(dueExpiry(archive, policy, backupDay(22)), { type: "delete", ids: ["-10"] });
});

/** Takes a full backup every day, and returns the IDs that remain after each. The clock is wrong for one of them. */
function retainedByDay(wrongDay: number, errorDays: number): string[][] {
  const policy = { ...POLICY, keepMonthly: 12 };
  let archive = sampleArchive({ backups: [] });
  const expire = (nowMs: number): void => {
    for (let change; (change = dueExpiry(archive, policy, nowMs)) !== null;) {
      const { state } = applyArchiveCommand({ ...NO_ARCHIVE, archive }, change, { index: 1, openEpoch: 2 });
      archive = present(state.archive, "an archive");
    }
  };
  return Array.from(numbersBetween(0, 110), (day) => {
    const { startedAtMs, endedAtMs } = sampleBackup(day === wrongDay ? day + errorDays : day);
    expire(startedAtMs);
    archive = { ...archive, backups: [...archive.backups, sampleBackup(day, { startedAtMs, endedAtMs })] };
    expire(endedAtMs);
    return archive.backups.map(({ id }) => id);
  });
}

Deno.test("a clock that is wrong during one backup expires no backup early, and does not stop retention", () => {
  const firstOfMonths = [0, 29, 57, 88];
  for (const errorDays of [0, 730, 20, 3, -3, -20, -730]) {
    const retained = retainedByDay(70, errorDays);
    for (const [today, ids] of retained.entries()) {
      const required = [...numbersBetween(0, today + 1)].filter((day) =>
        day >= today - 14 || firstOfMonths.includes(day)
      );
      assertEquals(required.filter((day) => !ids.includes(String(day))), [], `${errorDays} days off, on day ${today}`);
    }

    // The wrong date may pass for another month, which retains that backup and the next.
    const old = retained.at(-1)?.map(Number).filter((day) => day < 90 && day !== 70 && day !== 71);
    assertEquals(old, firstOfMonths, `${errorDays} days off`);
  }
});

Deno.test("a clock that is ahead during one backup does not expire the archive from before an upgrade", () => {
  const backups = [sampleBackup(2), sampleBackup(3), sampleBackup(730)];
  const state = { ...NO_ARCHIVE, archive: sampleArchive({ id: "b", major: 18, backups }), former: [sampleArchive()] };

  assertEquals(dueFormerArchive(state, POLICY, backupDay(730)), null);
});

Deno.test("commonBackupPolicy() takes the safest settings of the members", () => {
  const targets = {
    1: usableRepositoryReport("m", { intervalMs: 0, keepFull: 5 }),
    2: usableRepositoryReport("m", { testIntervalMs: 9, keepForMs: 1 }),
    3: usableRepositoryReport("m", { keepFull: 99 }),
  };
  const state = { ...NO_ARCHIVE, targets };

  assertEquals(commonBackupPolicy(state, [1, 2]), { ...POLICY, keepFull: 5, testIntervalMs: 9 });
  assertEquals(commonBackupPolicy(state, [4]), null);
});

Deno.test("dueFormerArchive() expires a former archive only when the new one satisfies the whole policy", () => {
  const backups = [sampleBackup(2, { isTested: true }), sampleBackup(7)];
  const untested = { backups: [sampleBackup(2), sampleBackup(7)] };
  const tested = { backups: [sampleBackup(0, { isTested: true })] };
  const gaps = [{ fromLsn: 300, toLsn: 310, afterMs: 0, why: "" }];
  const cases: [
    name: string,
    former: Partial<WalArchive>,
    current: Partial<WalArchive>,
    policy: Partial<BackupPolicy>,
    day: number,
    isDue: boolean,
  ][] = [
    ["the window has passed it", {}, {}, {}, 16.1, true],
    ["the window begins before the first new backup", {}, {}, {}, 15.9, false],
    [
      "it reaches into the window",
      { position: { timeline: 2, folder: "", lsn: 4000, atMs: backupDay(3) } },
      {},
      {},
      16.1,
      false,
    ],
    ["no new backup", {}, { backups: [] }, { keepFull: 1 }, 99, false],
    ["too few full backups", {}, {}, { keepFull: 3 }, 99, false],
    ["a gap in the new archive", {}, { gaps }, { keepFull: 1 }, 16.1, false],
    ["a kept backup", { backups: [sampleBackup(0, { isKept: true })] }, {}, {}, 999, false],
    ["a monthly backup", {}, {}, { keepMonthly: 2 }, 40, false],
    ["a monthly backup that is too old", {}, {}, { keepMonthly: 2 }, 70, true],
    ["the only tested backup", tested, untested, {}, 99, false],
    ["a newer tested backup", tested, {}, {}, 99, true],
    ["before an upgrade that was rolled back", {}, { major: 15 }, {}, 99, false],
    ["abandoned by a rollback", { major: 18 }, { major: 15 }, {}, 99, false],
  ];

  for (const [name, old, next, policy, day, isDue] of cases) {
    const archive = confirmedOn(day, sampleArchive({ id: "b", major: 18, backups, ...next }));
    const state = { ...NO_ARCHIVE, archive, former: [sampleArchive(old)] };

    assertEquals(dueFormerArchive(state, { ...POLICY, ...policy }, backupDay(day))?.id, isDue ? "a" : undefined, name);
  }
});

Deno.test("after a WAL gap, all but the newest restorable and the newest tested backup can be deleted or expire", async (t) => {
  const backups = [0, 1, 2, 3].map((day) => sampleBackup(day, { isTested: day < 2 }));
  const archive = sampleArchive({ backups, gaps: [{ fromLsn: 500, toLsn: 600, afterMs: 0, why: "" }] });
  const reasons = backups.map(({ id }) => whyNotDelete(archive, [id]));

  assertEquals(reasons.map((reason) => reason === null), [true, false, true, false]);
  await assertWording(t, reasons);

  const policy = { ...POLICY, keepForMs: 0, keepFull: 1 };
  assertEquals(dueExpiry(archive, policy, backupDay(30)), { type: "delete", ids: ["0", "2"] });
});

Deno.test("the parent of an incremental backup is the newest backup, if it is intact and of the same data directory", () => {
  const cases: [Partial<BaseBackup>, string | null][] = [
    [{}, "1"],
    [{ incarnation: 2 }, null],
    [{ badPage: "Block 7" }, null],
    [{ hasOldKey: true }, null],
    [{ isAbandoned: true }, "0"],
  ];

  for (const [newest, expected] of cases) {
    const archive = sampleArchive({ backups: [sampleBackup(0), sampleBackup(1, newest)] });
    assertEquals(parentForIncremental(archive, 1)?.id ?? null, expected, JSON.stringify(newest));
  }
});
