// Tests the Raft commands that change the state of the WAL archive. The sample archive has the ID "a" and the backup
// "0", and epoch 2 is open.
//
// The protocol's terms (epoch, seal, grant, barrier, sync rule) are defined in the glossary of docs/internals/rules.md.

import { assert, assertEquals } from "@std/assert";
import { present } from "../../../base/mod.ts";
import { sampleArchive, sampleBackup, sampleBackupJob } from "../../../tests/kits/pg/archive/archive_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { parentForIncremental } from "./catalog.ts";
import { applyArchiveCommand } from "./reducer.ts";
import { type ArchiveCommand, type ArchiveState, NO_ARCHIVE, type WalArchive } from "./types.ts";

const assertWording = wordingOf(import.meta.url);

Deno.test("a refused archive command gives a reason, and changes nothing", async (t) => {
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
  const cases: [string, Partial<WalArchive> | null, ArchiveCommand][] = [
    ["no archive", null, advance],
    ["advance in an old epoch", {}, { ...advance, epoch: 1 }],
    ["end in an old epoch", {}, { type: "end", epoch: 1 }],
    ["advance backwards", {}, { ...advance, to: { ...to, lsn: 3999 } }],
    ["advance another archive", {}, { ...advance, archive: "b" }],
    ["advance in the location before a move", { movedAtClaim: 3 }, advance],
    ["audit of the location before a move", { movedAtClaim: 3 }, {
      ...advance,
      type: "audit",
      atMs: 1,
      missing: [],
      reuploaded: [],
    }],
    ["advance a closed archive", { closedBy: "lost_claim" }, advance],
    ["resume a closed archive", { closedBy: "recovery" }, { type: "resume", epoch: 2, history: [] }],
    ["outdated claim", {}, { type: "claim", epoch: 2, archive: "a", claim: { number: 4, nonce: "" } }],
    ["loss of an outdated claim", {}, { type: "claim_lost", epoch: 2, archive: "a", number: 1 }],
    ["loss of a claim in an old epoch", {}, { type: "claim_lost", epoch: 1, archive: "a", number: 2 }],
    ["second job", { jobs }, create],
    ["duplicate name", {}, create],
    ["too many backups", { garbage: Array(1999).fill("x") }, create],
    ["test of an unknown backup", {}, { ...create, task: { kind: "test", backup: "x" } }],
    ["assign a running job", { jobs }, assign],
    ["finish an unknown job", {}, finish(1)],
    ["finish after a failover", { jobs: [{ ...job, epoch: 1 }] }, finish(1)],
    ["finish beyond the archived WAL", { jobs }, finish(40)],
    ["finish across missing WAL", { jobs, gaps }, finish(1)],
    ["finish before the newest backup", { jobs, backups }, finish(1)],
    ["delete during a job", { jobs, backups }, remove("2")],
    ["delete an unknown backup", {}, remove("9")],
    ["delete a parent", { backups }, remove("0")],
    ["delete the newest restorable backup", { backups, gaps }, remove("2")],
  ];
  const messages: Record<string, string> = {};

  for (const [name, archive, command] of cases) {
    const before = { ...NO_ARCHIVE, archive: archive && sampleArchive(archive) };
    const { state, result } = applyArchiveCommand(before, command, { index: 9, openEpoch: 2 });

    assert(result.kind === "refused", name);
    assert(state === before, name);

    messages[name] = result.why;
  }

  await assertWording(t, messages);
});

function archiveAfter(archive: Partial<WalArchive>, command: ArchiveCommand): WalArchive {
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

  for (const [command, ...expected] of cases) {
    const archive = archiveAfter({ jobs: [sampleBackupJob("test")] }, command);
    assertEquals([archive.jobs[0]?.hasFailedRestore === true, parentForIncremental(archive, 1) === null], expected);
  }
});

Deno.test("a recovery or a lost claim closes the archive, and both they and a new epoch fail a waiting backup", () => {
  const { history, backups } = sampleArchive();
  const cases: [ArchiveCommand, epoch: number, WalArchive["closedBy"]][] = [
    [{ type: "recover" }, 0, "recovery"],
    [{ type: "claim_lost", epoch: 2, archive: "a", number: 2 }, 0, "lost_claim"],
    [{ type: "resume", epoch: 2, history }, 2, null],
  ];

  for (const [command, ...expected] of cases) {
    const after = archiveAfter(
      { epoch: 1, jobs: [{ ...sampleBackupJob("full"), state: "waiting", epoch: 1 }] },
      command,
    );
    assertEquals([after.epoch, after.closedBy, after.jobs[0]?.state, after.backups], [...expected, "failed", backups]);
  }
});

Deno.test("a move fails the active job, discards the last audit and test, and deletes no listed backup", () => {
  const move = { type: "move", epoch: 2, archive: "a", atMs: 1, target: "/new", expiredClaims: 0 } as const;
  const after = archiveAfter({ jobs: [sampleBackupJob("test")] }, { ...move, garbage: ["-1", "0"] });

  assertEquals(
    [after.target, after.movedAtClaim, after.jobs[0]?.state, after.auditedAtMs, after.tested, after.garbage],
    ["/new", 3, "failed", null, null, ["-1"]],
  );
});

Deno.test("a new primary keeps a backup that was requested in its own epoch", () => {
  const requested = archiveAfter({ epoch: 1 }, { type: "request", atMs: 1, task: { kind: "full", name: null } });
  assertEquals(
    archiveAfter(requested, { type: "resume", epoch: 2, history: requested.history }).jobs[0]?.state,
    "waiting",
  );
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

  for (const [name, commands, expected] of cases) {
    const { former } = commands.reduce<ArchiveState>(
      (state, command) => applyArchiveCommand(state, command, { index: 9, openEpoch: 2 }).state,
      { ...NO_ARCHIVE, archive: sampleArchive() },
    );

    assertEquals(former.map(({ id, isExpired }) => isExpired ? `${id} expired` : id), expected, name);
  }
});
