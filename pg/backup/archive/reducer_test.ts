import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import { present } from "../../../base/mod.ts";
import { sampleArchive, sampleBackup, sampleBackupJob } from "../../../tests/kits/pg/archive/archive_kit.ts";
import { parentForIncremental } from "./catalog.ts";
import { applyArchiveCommand } from "./reducer.ts";
import { type ArchiveCommand, type ArchiveState, NO_ARCHIVE, type WalArchive } from "./types.ts";

Deno.test("a refused archive command says why, and changes nothing", () => {
  const to = { timeline: 2, folder: "", lsn: 5000, atMs: 1 };
  const advance = { type: "advance", epoch: 2, archive: "a", to } as const;
  const finish = (day: number): ArchiveCommand => ({
    type: "finish",
    id: "j",
    text: "",
    atMs: 1,
    result: { kind: "backup", backup: sampleBackup(day) },
  });
  const remove = (id: string): ArchiveCommand => ({ type: "delete", ids: [id] });
  const create = { type: "request", atMs: 1, task: { kind: "full", name: "0" } } as const;
  const assign = { type: "assign", epoch: 2, id: "j", member: 1 } as const;
  const job = sampleBackupJob("full");
  const jobs = [job];
  const gaps = [{ fromLsn: 112, toLsn: 114, afterMs: 0, why: "" }];
  const backups = [sampleBackup(0), sampleBackup(2, { parent: "0" })];
  const cases: [Partial<WalArchive> | null, ArchiveCommand, string][] = [
    [null, advance, "no archive"],
    [{}, { ...advance, epoch: 1 }, "Epoch 1 has ended"],
    [{}, { type: "end", epoch: 1 }, "Epoch 1 has ended"],
    [{}, { ...advance, to: { ...to, lsn: 3999 } }, "moved on"],
    [{}, { ...advance, archive: "b" }, "is closed"],
    [{ closedBy: "lost_claim" }, advance, "is closed"],
    [{ closedBy: "recovery" }, { type: "resume", epoch: 2, history: [] }, "is closed"],
    [{}, { type: "claim", epoch: 2, archive: "a", claim: { number: 4, nonce: "" } }, "outdated"],
    [{}, { type: "claim_lost", epoch: 2, archive: "a", number: 1 }, "outdated"],
    [{}, { type: "claim_lost", epoch: 1, archive: "a", number: 2 }, "Epoch 1 has ended"],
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
    [{ backups, gaps }, remove("2"), "newest restorable backup"],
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

Deno.test("a failed test restore marks a backup only on evidence of damage", () => {
  const fail = { type: "fail", id: "j", text: "Block 7", atMs: 1 } as const;
  const cases: [ArchiveCommand, hasFailedRestore: boolean, isDamaged: boolean][] = [
    [fail, false, false],
    [{ ...fail, fault: { damaged: [] } }, true, false],
    [{ ...fail, fault: { damaged: ["0"] } }, true, true],
  ];
  for (const [command, ...want] of cases) {
    const archive = applied({ jobs: [sampleBackupJob("test")] }, command);
    assertEquals([archive.jobs[0]?.hasFailedRestore === true, parentForIncremental(archive, 1) === null], want);
  }
});

Deno.test("a recovery or a lost claim closes the archive, and like a new epoch fails a waiting backup", () => {
  const { history, backups } = sampleArchive();
  const cases: [ArchiveCommand, epoch: number, WalArchive["closedBy"]][] = [
    [{ type: "recover" }, 0, "recovery"],
    [{ type: "claim_lost", epoch: 2, archive: "a", number: 2 }, 0, "lost_claim"],
    [{ type: "resume", epoch: 2, history }, 2, null],
  ];
  for (const [command, ...want] of cases) {
    const after = applied({ epoch: 1, jobs: [{ ...sampleBackupJob("full"), state: "waiting", epoch: 1 }] }, command);
    assertEquals([after.epoch, after.closedBy, after.jobs[0]?.state, after.backups], [...want, "failed", backups]);
  }
});

Deno.test("a new primary keeps a backup that was requested in its own epoch", () => {
  const requested = applied({ epoch: 1 }, { type: "request", atMs: 1, task: { kind: "full", name: null } });
  assertEquals(applied(requested, { type: "resume", epoch: 2, history: requested.history }).jobs[0]?.state, "waiting");
});

Deno.test("only an archive that an upgrade has left can expire, and not with a kept backup", () => {
  const end = { type: "end", epoch: 2, isFollowed: true } as const;
  const begin = (marker: string): ArchiveCommand => ({
    type: "begin",
    epoch: 2,
    history: [],
    identity: sampleArchive({ id: "b", marker, follows: marker === "m" ? ["a"] : [] }),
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
