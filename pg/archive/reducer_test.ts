import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import { present } from "../../base/mod.ts";
import { sampleArchive, sampleBackup, sampleBackupJob } from "../../tests/kits/pg/archive/archive_kit.ts";
import { parentForIncremental } from "./catalog.ts";
import { storedIdentityOf } from "./keys.ts";
import { applyArchiveCommand } from "./reducer.ts";
import { type ArchiveCommand, type ArchiveState, NO_ARCHIVE, type WalArchive } from "./types.ts";

const RECOVER = { type: "recover", branch: "b", atMs: 5 } as const;

Deno.test("a refused archive command says why, and changes nothing", () => {
  const to = { timeline: 2, lsn: 5000, atMs: 1 };
  const advance = { type: "advance", epoch: 2, archive: "a", fromLsn: 4000, to } as const;
  const finish = (day: number): ArchiveCommand => ({
    type: "finish",
    id: "j",
    text: "",
    atMs: 1,
    result: { kind: "backup", backup: sampleBackup(day) },
  });
  const remove = (id: string): ArchiveCommand => ({ type: "delete", ids: [id] });
  const create = { type: "request", atMs: 1, task: { kind: "full", name: "0" } } as const;
  const assign = { type: "assign", epoch: 2, id: "j", member: 1, checkpointLsn: 1 } as const;
  const job = sampleBackupJob("full");
  const jobs = [job];
  const gaps = [{ fromLsn: 112, toLsn: 114, afterMs: 0, why: "" }];
  const backups = [sampleBackup(0), sampleBackup(2, { parent: "0" })];
  const cases: [Partial<WalArchive> | null, ArchiveCommand, string][] = [
    [null, advance, "no archive"],
    [{}, { ...advance, epoch: 1 }, "Epoch 1 has ended"],
    [{}, { type: "end", epoch: 1 }, "Epoch 1 has ended"],
    [{}, { ...advance, fromLsn: 3999 }, "moved on"],
    [{}, { ...advance, archive: "b" }, "moved on"],
    [{ jobs }, create, "under way"],
    [{}, create, "named 0 already"],
    [{ garbage: Array(1999).fill("x") }, create, "2000 backups"],
    [{}, { ...create, task: { kind: "test", backup: "x" } }, "no such backup"],
    [{ jobs }, assign, "does not wait"],
    [{}, finish(1), "Job j has ended"],
    [{ jobs: [{ ...job, epoch: 1 }] }, finish(1), "primary has changed"],
    [{ jobs }, finish(40), "lacks WAL"],
    [{ jobs, gaps }, finish(1), "lacks WAL"],
    [{ jobs, backups }, finish(1), "lacks WAL"],
    [{ jobs, backups }, remove("2"), "may need it"],
    [{}, remove("9"), "deleted already"],
    [{ backups }, remove("0"), "2 builds on it"],
    [{ backups, gaps }, remove("2"), "No backup of the present"],
  ];
  for (const [archive, command, want] of cases) {
    const before = { ...NO_ARCHIVE, archive: archive && sampleArchive(archive) };
    const { state, result } = applyArchiveCommand(before, command, { index: 9, openEpoch: 2 });
    assertStringIncludes(result.kind === "refused" ? result.why : "", want);
    assert(state === before, want);
  }
});

function applied(archive: Partial<WalArchive>, command: ArchiveCommand): WalArchive {
  const before = { ...NO_ARCHIVE, archive: sampleArchive(archive) };
  return present(applyArchiveCommand(before, command, { index: 9, openEpoch: 2 }).state.archive, "an archive");
}

Deno.test("a bad page hands the backup to another member, and stays a finding until its member makes a good one", () => {
  const fault = { kind: "bad_page" } as const;
  const handed = applied({ jobs: [sampleBackupJob("full")] }, {
    type: "fail",
    id: "j",
    text: "Block 7",
    atMs: 1,
    fault,
  });
  const [failed, next] = handed.jobs;
  assertEquals([failed?.next, next?.state, next?.task], [next?.id, "waiting", {
    kind: "full",
    name: null,
    tried: [1],
  }]);
  assertEquals(handed.badPages, { 1: "Block 7" });
  for (const [member, left] of [[2, { 1: "Block 7" }], [1, {}]] as const) {
    const jobs = [{ ...sampleBackupJob("full"), member }];
    const result = { kind: "backup", backup: sampleBackup(1) } as const;
    assertEquals(applied({ ...handed, jobs }, { type: "finish", id: "j", text: "", atMs: 1, result }).badPages, left);
  }
});

Deno.test("only a test that finds damage makes the next backup a full one", () => {
  const fail = { type: "fail", id: "j", text: "", atMs: 1 } as const;
  const jobs = [sampleBackupJob("test")];
  assertEquals(parentForIncremental(applied({ jobs }, fail))?.id, "0");
  const fault = { kind: "damage", backups: ["0"] } as const;
  assertEquals(parentForIncremental(applied({ jobs }, { ...fail, text: "Block 7", fault })), null);
});

Deno.test("a recovery takes over what the survivor has missed, and lets nothing be removed", () => {
  const history = [...sampleArchive().history, { timeline: 3, beginLsn: 5000 }];
  const [missed, abandoned, afterGap] = [
    sampleBackup(45, { id: "j", parent: "0" }),
    sampleBackup(51),
    sampleBackup(130, { timeline: 3 }),
  ];
  const found = {
    branch: null,
    identity: storedIdentityOf(sampleArchive()),
    history,
    stretches: [{ startLsn: 0, endLsn: 8192, atMs: 1 }, { startLsn: 12288, endLsn: 14000, atMs: 2 }],
    listed: ["0", "j", "51", "130", "47"],
    backups: [missed, abandoned, afterGap, sampleBackup(47)],
  };
  // Its job has ended since, and one of its backups has expired.
  const stale = { jobs: [sampleBackupJob("full")], backups: [sampleBackup(0), sampleBackup(1)], garbage: ["47"] };
  const { backups, jobs, garbage, gaps, position } = applied(stale, { ...RECOVER, found });
  assertEquals(backups, [sampleBackup(0), missed, { ...abandoned, isAbandoned: true }, afterGap]);
  assertEquals([jobs, garbage, position], [[], ["47"], { timeline: 3, lsn: 14000, atMs: 2 }]);
  assertEquals(gaps.map(({ fromLsn, toLsn }) => [fromLsn, toLsn]), [[8192, 12288]]);
  // The survivor may still have the WAL of a hole after which no backup was made.
  assertEquals(applied({}, { ...RECOVER, found: { ...found, backups: [missed] } }).position.lsn, 8192);
  assertEquals(
    { ...applied(stale, { ...RECOVER, found: null }), branch: sampleArchive().branch },
    sampleArchive({ ...stale, jobs: [] }),
  );
});

Deno.test("only an archive that an upgrade has left can expire, and not with a kept backup", () => {
  const end = { type: "end", epoch: 2, isFollowed: true } as const;
  const begin = (marker: string): ArchiveCommand => ({
    type: "begin",
    epoch: 2,
    history: [],
    identity: sampleArchive({ id: "b", marker }),
  });
  const expire = { type: "expire", epoch: 2, archive: "a" } as const;
  const keep = (isKept: boolean): ArchiveCommand => ({ type: "keep", id: "0", isKept });
  const cases: [string, ArchiveCommand[], string[]][] = [
    ["backups were turned off", [{ type: "end", epoch: 2 }, begin("m"), expire], []],
    ["it was replaced", [begin("m"), expire], []],
    ["an upgrade", [end, begin("m")], ["a"]],
    ["another target", [end, begin("n")], []],
    ["expired", [end, begin("m"), expire, keep(true)], ["a expired"]],
    ["by a former primary", [end, begin("m"), { ...expire, epoch: 1 }], ["a"]],
    ["kept before", [keep(true), end, begin("m"), expire], ["a"]],
    ["kept afterwards", [end, begin("m"), keep(true), expire], ["a"]],
    ["no longer kept", [keep(true), end, begin("m"), keep(false), expire], ["a expired"]],
    ["removed", [end, begin("m"), expire, { ...expire, type: "forget" }], []],
  ];
  for (const [name, commands, want] of cases) {
    const { former } = commands.reduce<ArchiveState>(
      (state, command) => applyArchiveCommand(state, command, { index: 9, openEpoch: 2 }).state,
      { ...NO_ARCHIVE, archive: sampleArchive() },
    );
    assertEquals(former.map(({ id, isExpired }) => isExpired ? `${id} expired` : id), want, name);
  }
});
