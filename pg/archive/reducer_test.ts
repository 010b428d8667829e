import { assert, assertStringIncludes } from "@std/assert";
import { sampleArchive, sampleBackup, sampleBackupJob } from "../../tests/kits/pg/archive/archive_kit.ts";
import { applyArchiveCommand } from "./reducer.ts";
import { type ArchiveCommand, NO_ARCHIVE, type WalArchive } from "./types.ts";

Deno.test("a refused archive command says why, and changes nothing", () => {
  const to = { timeline: 2, lsn: 5000, atMs: 1 };
  const advance = { type: "advance", epoch: 2, archive: "a", fromLsn: 4000, to } as const;
  const finish = (day: number): ArchiveCommand => ({
    type: "finish",
    id: "j",
    text: "",
    atMs: 1,
    backup: sampleBackup(day),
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
