import { assertEquals } from "@std/assert";
import { type Lsn, Scope } from "../../base/mod.ts";
import { openState } from "../../tests/kits/pg/cluster/state_kit.ts";
import { cutStandby } from "../../tests/kits/pg/policy/policy_kit.ts";
import { manualClock } from "../../tests/kits/raft/http/clock_kit.ts";
import type { CloneOptions } from "../instance/mod.ts";
import type { ServerView } from "../policy/mod.ts";
import { type Context, Failures } from "./context.ts";
import { Jobs } from "./jobs.ts";
import type { BackupClone } from "./ports.ts";
import type { ServerControl } from "./server.ts";

const PRIMARY_LSN = 1000;
const FETCH = { kind: "fetch_wal", epoch: 1, fromLsn: 100, toLsn: 200 } as const;

const nothing = (): Promise<void> => Promise.resolve();

function streamingAt(replayLsn: Lsn): ServerView {
  return { ...cutStandby(), streaming: true, replayLsn };
}

/** The jobs of node 2, beside a primary and a backup target. */
class Scene {
  isTargetAway = false;
  /** The WAL since the backup, whose database is empty. */
  walBytes = 0;
  memberFails: "at once" | "halfway" | null = null;
  readonly view = { freeBytes: Infinity, areCommitsWaiting: false };
  readonly server = { deaths: 0, forget: () => {} } as ServerControl;
  readonly jobs: Jobs;
  readonly #clock = manualClock();
  #ended = Promise.withResolvers<void>();
  #isRestored = false;

  constructor() {
    const state = openState();
    const saved = { incarnation: 1, epoch: 1, upstream: { id: 1, epoch: 1 } };
    const clone = async ({ fromBackup, onProgress }: CloneOptions): Promise<void> => {
      this.#isRestored = await fromBackup?.({ path: "", clear: nothing }) ?? false;
      if (this.#isRestored || this.memberFails === null) return;
      if (this.memberFails === "halfway") onProgress?.(1, 2);
      throw new Error("The copy has failed");
    };
    const context = {
      state,
      saved,
      view: this.view,
      nowMs: 0,
      clock: this.#clock,
      scope: new Scope(),
      failures: new Failures(() => {}),
      deadlines: { walFetchMs: 1000 },
      options: { id: 2, random: { next: () => 0.5 } },
      store: { saved, update: nothing },
      pg: {
        processes: { isOccupied: () => false },
        data: { clearDropped: nothing, writeMark: nothing, vacate: nothing, dropOld: nothing },
        wal: { putWalFile: nothing },
        rejoin: { clone },
      },
      ports: {
        state: () => state,
        onChange: () => () => {},
        isStreaming: () => false,
        reportOf: () => ({ position: { lsn: PRIMARY_LSN }, primary: { epoch: 1, open: true } }),
        hasArchive: () => true,
        readArchivedWal: () => Promise.resolve([{ name: "", bytes: Uint8Array.of(1) }]),
        cloneFromBackup: (request: BackupClone) => Promise.try(() => this.#fill(request)),
      },
      addressOf: () => ({}),
      nameOf: String,
      log: () => {},
      dataChanged: () => this.#ended.resolve(),
    };
    this.jobs = new Jobs(context as unknown as Context, this.server);
  }

  #fill({ isWanted, maxWalBytes, signal }: BackupClone): string | null {
    if (this.isTargetAway) this.#clock.pass(60_000);
    signal.throwIfAborted();
    return isWanted && this.walBytes <= maxWalBytes ? "an ID" : null;
  }

  /** Returns where the copy has come from. */
  async clone(discards = false): Promise<"backup" | "member"> {
    this.#ended = Promise.withResolvers();
    this.jobs.start({ kind: "clone", epoch: 1, source: 1, lost: null, ...discards && { discards } });
    await this.#ended.promise;
    assertEquals(this.jobs.retryAtMs > -Infinity, this.memberFails !== null && !this.#isRestored);
    return this.#isRestored ? "backup" : "member";
  }
}

Deno.test("R29: a backup is the source unless the last copy has never streamed, or has died in its replay", async () => {
  for (const [streams, deaths, next] of [[false, 0, "member"], [true, 5, "member"], [true, 1, "backup"]] as const) {
    const scene = new Scene();
    assertEquals(await scene.clone(), "backup");
    if (streams) scene.jobs.observeProgress(streamingAt(PRIMARY_LSN));
    scene.server.deaths = deaths;
    assertEquals(await scene.clone(), next);
    assertEquals(scene.server.deaths, 0);
  }
});

Deno.test("R29: a copy that has filled its disk is replaced by one that need not replay the same WAL", async () => {
  for (const [freeBytes, source] of [[0, "member"], [Infinity, "backup"]] as const) {
    const scene = new Scene();
    scene.view.freeBytes = freeBytes;
    assertEquals(await scene.clone(true), source);
  }
});

Deno.test("a member is copied if the replay since the backup would be long, or would keep commits waiting", async () => {
  for (
    const [walBytes, waits, source] of [[1e6, false, "backup"], [1e9, false, "member"], [1e6, true, "member"]] as const
  ) {
    const scene = new Scene();
    scene.walBytes = walBytes;
    scene.view.areCommitsWaiting = waits;
    assertEquals(await scene.clone(), source);
  }
});

Deno.test("a long replay is accepted once a member's copy has failed halfway, or was refused again and again", async () => {
  for (
    const [memberFails, tries, waits] of [["halfway", 1, false], ["halfway", 1, true], ["at once", 8, false]] as const
  ) {
    const scene = new Scene();
    scene.view.areCommitsWaiting = waits;
    scene.walBytes = 1e9;
    scene.memberFails = memberFails;
    for (let done = 0; done < tries; done++) assertEquals(await scene.clone(), "member");
    assertEquals(await scene.clone(), "backup");
  }
});

Deno.test("a clone that needs the primary takes the backup too, but only when each member has had its turn", async () => {
  const scene = new Scene();
  scene.view.freeBytes = 0;
  scene.memberFails = "halfway";
  for (let done = 0; done < 3; done++) assertEquals(await scene.clone(true), "member");
  assertEquals(await scene.clone(true), "backup");
});

Deno.test("a reinit that discards begins with the primary, however often one without room has failed", async () => {
  const scene = new Scene();
  scene.view.freeBytes = 0;
  scene.walBytes = 1e9;
  scene.memberFails = "at once";
  for (let done = 0; done < 8; done++) await scene.clone();
  scene.jobs.requestClone(1, true);
  assertEquals(await scene.clone(true), "member");
});

Deno.test("the failures of a reinit that was given up do not count against the next clone", async () => {
  const scene = new Scene();
  scene.walBytes = 1e9;
  scene.memberFails = "halfway";
  await scene.clone();
  scene.jobs.cancelClone();
  assertEquals(await scene.clone(), "member");
});

Deno.test("R41: a target that was away during a clone gives WAL to that copy later", async () => {
  const scene = new Scene();
  const { jobs } = scene;
  scene.isTargetAway = true;
  assertEquals(await scene.clone(), "member");
  jobs.observeProgress(streamingAt(PRIMARY_LSN));

  await jobs.fetchWal(FETCH);

  assertEquals(jobs.view().mayFetchWal, true);
});

Deno.test("a copy that is promoted while it takes WAL from the archive no longer reports that", async () => {
  const { jobs } = new Scene();
  await jobs.fetchWal(FETCH);

  assertEquals(jobs.observeProgress({ kind: "primary" } as ServerView), null);
});
