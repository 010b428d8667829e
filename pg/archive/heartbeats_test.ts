import { assertEquals, assertRejects } from "@std/assert";
import { present } from "../../base/mod.ts";
import { sampleArchive, sampleBackup } from "../../tests/kits/pg/archive/archive_kit.ts";
import * as archives from "./mod.ts";

const { id: ID, segmentBytes: SEGMENT } = sampleArchive();
const LATEST = { kind: "latest" } as const;

/** A target whose requests move the clock. */
class Target implements Pick<archives.ObjectStore, "create" | "read" | "list" | "remove"> {
  readonly #objects = new Map<string, Uint8Array<ArrayBuffer>>();
  nowMs = 1_800_000_000_000;
  requestMs = 0;
  mayRemove = true;
  damaged = "";

  create(key: string, bytes: Uint8Array): Promise<"created" | "exists"> {
    this.nowMs += this.requestMs;
    if (this.#objects.has(key)) return Promise.resolve("exists");
    this.#objects.set(key, bytes.slice());
    return Promise.resolve("created");
  }

  read(key: string): Promise<Uint8Array<ArrayBuffer> | null> {
    if (key === this.damaged) return Promise.reject(new archives.ArchiveDamage("It is damaged"));
    return Promise.resolve(this.#objects.get(key) ?? null);
  }

  list(folder: string): Promise<string[]> {
    this.nowMs += this.requestMs;
    const keys = [...this.#objects.keys()].filter((key) => key.startsWith(`${folder}/`));
    return Promise.resolve(keys.map((key) => key.slice(folder.length + 1)).sort());
  }

  remove(key: string): Promise<void> {
    this.nowMs += this.requestMs;
    if (!this.mayRemove) return Promise.reject(new Error("The retention forbids it"));
    return Promise.resolve(void this.#objects.delete(key));
  }

  /** The branch whose WAL a restore ends with. */
  async restoredBranch(to: archives.RestoreTarget): Promise<string> {
    const plan = await archives.planRestore(present(await archives.readArchiveContent(this, null), "a backup"), to);
    return archives.branchIdOf(ID, present(plan, "a plan").wal.history);
  }
}

class Primary {
  readonly #heartbeats: archives.Heartbeats;

  constructor(readonly target: Target, public state: archives.ArchiveState, readonly epoch: number) {
    this.#heartbeats = new archives.Heartbeats({
      nowMs: () => target.nowMs,
      wallMs: () => target.nowMs,
      randomId: () => (++target.nowMs).toString(16).slice(-8),
      archive: () => this.state.archive,
      propose: (command) => Promise.resolve(this.#apply(command)),
      withStore: (_archive, run) => run(target).finally(() => target.nowMs += target.requestMs),
    });
  }

  static async begin(history: archives.WalHistory = [{ timeline: 1, beginLsn: 0 }]): Promise<Primary> {
    const primary = new Primary(new Target(), archives.NO_ARCHIVE, 1);
    const { target } = primary;
    primary.#apply({ type: "begin", epoch: 1, history, identity: { ...sampleArchive(), firstLsn: SEGMENT } });
    await primary.run(2);
    const { timeline } = archives.headOfHistory(history);
    const place = { timeline, startLsn: SEGMENT + 10, endLsn: SEGMENT + 500, endedAtMs: target.nowMs, parts: 0 };
    await archives.createCatalogEntry(target, primary.archive, sampleBackup(0, { id: "1-1", ...place }));
    await target.create("base/1-1/manifest", new Uint8Array(1));
    await primary.run(2);
    return primary;
  }

  get archive(): archives.WalArchive {
    return present(this.state.archive, "an archive");
  }

  #apply(command: archives.ArchiveCommand): void {
    const { state, result } = archives.applyArchiveCommand(this.state, command, { index: 1, openEpoch: this.epoch });
    if (result.kind === "refused") throw new Error(result.why);
    this.state = state;
  }

  /** Shows itself and archives some WAL, once in each interval. */
  async run(intervals: number): Promise<void> {
    const { target, epoch } = this;
    for (let count = 0; count < intervals; count++) {
      target.nowMs += archives.HEARTBEAT_INTERVAL_MS;
      await this.#heartbeats.beatIfDue(this.archive);
      if (this.archive.branch.waiting) continue;
      const archive = await this.#heartbeats.requireWriter(this.archive);
      const fromLsn = archive.position.lsn;
      await archives.claimTimeline(target, archive);
      const objects = archives.nextWalObjects(archive, { lsn: fromLsn + 1000, atMs: target.nowMs });
      const to = await archives.uploadWalObjects(
        target,
        objects,
        (one) => Promise.resolve(new Uint8Array(one.endLsn - one.startLsn)),
      );
      this.#apply({ type: "advance", epoch, archive: ID, fromLsn, to: present(to, "a position") });
    }
  }

  async recover(branch: string): Promise<Primary> {
    const { target, archive, epoch } = this;
    const next = new Primary(target, this.state, epoch + 1);
    const survey = await archives.surveyBranch(target, ID, archive.branch);
    const { stretches } = await archives.openArchivedWal(target, survey.history, SEGMENT);
    const found = { ...survey, identity: archives.storedIdentityOf(archive), stretches, listed: ["1-1"], backups: [] };
    next.#apply({ type: "recover", found, branch, atMs: target.nowMs });
    const last = archives.headOfHistory(archive.history);
    const timeline = Math.max(last.timeline, survey.highestTimeline) + 1;
    const beginLsn = Math.max(archive.position.lsn, last.beginLsn + 100);
    next.#apply({
      type: "resume",
      epoch: next.epoch,
      history: [...archive.history, { timeline, beginLsn, beganAtMs: target.nowMs }],
    });
    return next;
  }
}

Deno.test("a cluster that was restored from a recovered one is the only branch of its archive (R50)", async () => {
  const { target } = await Primary.begin([{ timeline: 1, beginLsn: 0 }, {
    timeline: 2,
    beginLsn: 9,
    branch: "bbbbbbbb",
  }]);
  assertEquals(await target.restoredBranch(LATEST), archives.firstBranchId(ID));
});

Deno.test("a time after two branches have split stays ambiguous when one of them is recovered (R50)", async () => {
  const real = await Primary.begin();
  const { target } = real;
  const before = { kind: "time", atMs: target.nowMs - 1000 } as const;
  const copy = await real.recover("bbbbbbbb");
  await copy.run(8);
  await real.run(2);
  const after = { kind: "time", atMs: target.nowMs } as const;
  for (const one of [copy, real, copy, real]) await one.run(1);
  await (await real.recover("cccccccc")).run(8);
  await assertRejects(() => target.restoredBranch(after), archives.BranchConflict);
  await target.restoredBranch(before);
});

Deno.test("neither a branch that never wrote, nor a damaged heartbeat, makes a rival (R50)", async () => {
  const silent = await (await Primary.begin()).recover("bbbbbbbb");
  const last = await silent.recover("cccccccc");
  await last.run(8);
  assertEquals(await last.target.restoredBranch(LATEST), "cccccccc");
  last.target.damaged = archives.heartbeatKey(last.archive.branch.heartbeat);
  assertEquals(await last.target.restoredBranch(LATEST), "cccccccc");
});

Deno.test("a target that is slow, or refuses removals, still gets WAL", async () => {
  for (const change of [{ requestMs: 12_000 }, { mayRemove: false }]) {
    const { target, state, archive } = await Primary.begin();
    const restarted = new Primary(Object.assign(target, change), state, 1);
    await restarted.run(5);
    assertEquals(restarted.archive.position.lsn, archive.position.lsn + 5000);
  }
});

Deno.test("a survivor does not continue a rehearsal that has superseded its branch (R50)", async () => {
  const real = await Primary.begin();
  await (await real.recover("bbbbbbbb")).run(8);
  const { history, warning = "" } = await archives.surveyBranch(real.target, ID, real.archive.branch);
  assertEquals([history, warning.includes("bbbbbbbb")], [real.archive.history, true]);
});

Deno.test("a copy still needs an archive of its own after a recovery (R50)", () => {
  const copy = archives.newBranch("bbbbbbbb", { isCopy: true });
  assertEquals(archives.branchAfterRecovery(copy, "cccccccc", 0, null).isCopy, true);
});
