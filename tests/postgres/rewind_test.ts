import { assert, assertEquals } from "@std/assert";
import { listNames } from "../../base/mod.ts";
import {
  cloneFrom,
  following,
  hasReplayedAll,
  type InstanceKit,
  isStreaming,
  LIMIT_MS,
  LOGIN,
  PROGRAMS,
  readRows,
  STANDALONE,
  type TestInstance,
  untilInstance,
  withKit,
  writeRow,
} from "../kits/pg/instance/instance_kit.ts";
import { segmentOf, segmentOfName } from "../../pg/instance/wal/file_names.ts";

const LIMIT = { timeoutMs: LIMIT_MS };

interface Pair {
  readonly old: TestInstance;
  readonly next: TestInstance;
  readonly switchLsn: number;
}

/** A primary that wrote on after its standby was promoted, and was then sealed as R12 says. */
async function diverge(kit: InstanceKit, tail: (old: TestInstance) => Promise<unknown>, sealed = true): Promise<Pair> {
  const old = await kit.primary("a");
  await writeRow(old, 1);
  const next = await kit.standby("b", old);
  await untilInstance("b has the row", () => hasReplayedAll(next, old));
  await next.instance.files.render(STANDALONE);
  await next.instance.reload();
  await untilInstance(
    "the walreceiver is gone",
    async () => (await next.instance.status.observe(LIMIT)).receiver === null,
  );
  await next.instance.slots.setSlots(["pgraft_a"]);
  await next.instance.wal.createFillerHistory(6);
  await next.instance.promote(LIMIT);
  await writeRow(next, 2);
  await tail(old);
  await old.instance.stop("immediate");
  await old.instance.files.render(STANDALONE);
  if (sealed) {
    await old.instance.start();
    await old.instance.stop("fast");
  }
  const branch = await next.instance.wal.history(6);
  assert(branch !== null);
  return { old, next, switchLsn: branch.switchLsn };
}

function sourceOf(made: TestInstance): { host: string; port: number } {
  return { host: "127.0.0.1", port: made.port };
}

async function follow({ old, next }: Pair): Promise<void> {
  await old.instance.files.render(following(next, "a"));
  await old.instance.start();
  await untilInstance("the old primary streams", () => isStreaming(old));
  await untilInstance("it has caught up", () => hasReplayedAll(old, next));
}

/** It is rewound, streams, and has what both had before. */
async function assertRewinds(pair: Pair): Promise<void> {
  const { old, next } = pair;
  await next.instance.checkpoint(LIMIT);
  const options = { source: sourceOf(next), ...LOGIN, timeoutMs: LIMIT_MS };
  assertEquals(await old.instance.rejoin.rewind({ ...options, reason: { kind: "scratch" } }), { kind: "done" });
  await Deno.stat(`${old.dataDir}/standby.signal`);
  await follow(pair);
  assertEquals(await readRows(old), [1, 2]);
}

/** Without pg_rewind there is nothing to test. */
function testRewind(name: string, fn: () => Promise<void>): void {
  Deno.test({ name, ignore: !PROGRAMS.hasRewind, fn });
}

testRewind("rewind() takes back what an old primary wrote alone (R29)", () =>
  withKit(async (kit) => {
    const pair = await diverge(kit, async (old) => {
      await writeRow(old, 3);
      await old.instance.status.probe(LIMIT);
      await writeRow(old, 4);
    });
    const { old, switchLsn } = pair;
    const lost = await old.instance.wal.countDiscardedWal(switchLsn);
    assertEquals(lost?.commits, 2);
    assert((lost?.bytes ?? 0) > 0);
    await assertRewinds(pair);
  }));

testRewind(
  "rewind() leaves none of the WAL that it has undone, even if the source has removed the fork's segment (T42)",
  () =>
    withKit(async (kit) => {
      const { old, next, switchLsn } = await diverge(kit, (old) => writeRow(old, 3));
      for (const _ of [1, 2, 3]) {
        await next.instance.query("select pg_switch_wal()", [], LIMIT);
        await next.instance.checkpoint(LIMIT);
      }
      // As a checkpoint does when no slot keeps them.
      const files = (await listNames(`${next.dataDir}/pg_wal`)).filter((name) =>
        /^[0-9A-F]{24}$/.test(name) && segmentOfName(name, 1 << 20) <= segmentOf(switchLsn, 1 << 20)
      );
      for (const name of files) {
        await Deno.remove(`${next.dataDir}/pg_wal/${name}`);
      }
      const source = sourceOf(next);
      assertEquals(
        await old.instance.rejoin.rewind({ reason: { kind: "scratch" }, source, ...LOGIN, timeoutMs: LIMIT_MS }),
        { kind: "done" },
      );
      assertEquals((await old.instance.wal.countDiscardedWal(switchLsn))?.commits ?? 0, 0);
    }),
);

testRewind("rewind() recovers a crashed primary first (T18, R29)", () =>
  withKit(async (kit) => {
    const pair = await diverge(kit, (old) => writeRow(old, 3), false);
    await assertRewinds(pair);
  }));

testRewind("rewind() takes back probes alone, which change no page (R9, R29)", () =>
  withKit(async (kit) => {
    const pair = await diverge(kit, (old) => old.instance.status.probe(LIMIT));
    const { old, switchLsn } = pair;
    assertEquals((await old.instance.wal.countDiscardedWal(switchLsn))?.commits, 0);
    await assertRewinds(pair);
  }));

testRewind("rewind() that cannot reach its source leaves the directory as it was", () =>
  withKit(async (kit) => {
    const { old, next } = await diverge(kit, (old) => writeRow(old, 3));
    await next.instance.stop("fast");
    const result = await old.instance.rejoin.rewind({
      reason: { kind: "scratch" },
      ...LOGIN,
      source: sourceOf(next),
      timeoutMs: LIMIT_MS,
    });
    assertEquals(result.kind, "not_started");
    assertEquals((await old.instance.data.inspect()).kind, "present");
    await old.instance.start();
    assertEquals(await readRows(old), [1, 3]);
  }));

testRewind("rewind() whose source refuses it after the dry run leaves no marker", () =>
  withKit(async (kit) => {
    const { old, next } = await diverge(kit, (old) => writeRow(old, 3));
    await next.instance.checkpoint(LIMIT);
    const source = { ...sourceOf(next) };
    const result = await old.instance.rejoin.rewind({
      reason: { kind: "scratch" },
      ...LOGIN,
      source,
      timeoutMs: LIMIT_MS,
      // Nothing listens on the stopped server's port.
      onProgress: () => source.port = old.port,
    });
    assertEquals(result.kind, "not_started");
    assertEquals((await old.instance.data.inspect()).kind, "present");
  }));

testRewind("a killed rewind leaves a marker, and a clone repairs it (R29)", () =>
  withKit(async (kit) => {
    const pair = await diverge(kit, (old) => writeRow(old, 3));
    const { old, next } = pair;
    await next.instance.checkpoint(LIMIT);
    const abort = new AbortController();
    const running = old.instance.rejoin.rewind({
      reason: { kind: "scratch" },
      ...LOGIN,
      source: sourceOf(next),
      timeoutMs: LIMIT_MS,
      signal: abort.signal,
    });
    await untilInstance("the marker is there", async () => {
      const names = await Array.fromAsync(Deno.readDir(kit.root));
      return names.some(({ name }) => name === "a.rewinding");
    });
    abort.abort();
    assertEquals((await running).kind, "failed");
    const state = await old.instance.data.inspect();
    assert(state.kind === "unusable" && /did not finish/.test(state.reason));
    await old.instance.rejoin.clone(cloneFrom(next));
    await follow(pair);
    assertEquals(await readRows(old), [1, 2]);
    await old.instance.data.dropOld({ kind: "scratch" });
    const names = (await Array.fromAsync(Deno.readDir(kit.root))).map(({ name }) => name);
    assertEquals(names.toSorted(), ["a", "a.run", "b", "b.run"]);
  }));

testRewind("rewind() does not believe that there is nothing to do (R29)", () =>
  withKit(async (kit) => {
    const old = await kit.primary("a");
    const next = await kit.standby("b", old);
    // A WAL receiver reports "streaming" before it has requested WAL. It would then miss the shutdown checkpoint.
    await writeRow(old, 1);
    await untilInstance("b has the row", () => hasReplayedAll(next, old));
    await old.instance.stop("fast");
    await next.instance.promote(LIMIT);
    await next.instance.checkpoint(LIMIT);
    const result = await old.instance.rejoin.rewind({
      reason: { kind: "scratch" },
      ...LOGIN,
      source: sourceOf(next),
      timeoutMs: LIMIT_MS,
    });
    assert(result.kind === "failed" && /clone/.test(result.why), JSON.stringify(result));
    assertEquals((await old.instance.data.inspect()).kind, "present");
  }));

testRewind(
  "a pg_rewind works in the data directory, where it is found once its agent is gone (R23)",
  () =>
    withKit(async (kit) => {
      const { old, next } = await diverge(kit, (old) => writeRow(old, 3));
      const postmaster = await next.instance.processes.postmaster();
      assert(postmaster);
      const aborting = new AbortController();
      const { signal } = aborting;
      Deno.kill(postmaster.pid, "SIGSTOP");
      try {
        const source = sourceOf(next);
        const rewinding = old.instance.rejoin.rewind({
          reason: { kind: "scratch" },
          ...LOGIN,
          source,
          ...LIMIT,
          signal,
        });
        await untilInstance("it is seen", () => old.instance.processes.isOccupied());
        aborting.abort();
        assertEquals((await rewinding).kind, "not_started");
        assertEquals(old.instance.processes.isOccupied(), false);
      } finally {
        Deno.kill(postmaster.pid, "SIGCONT");
      }
    }),
);

Deno.test("stopReceiving() ends a walreceiver that waits at the end of a timeline (T39)", () =>
  withKit(async (kit) => {
    const { old, next } = await diverge(kit, (one) => writeRow(one, 3));
    await old.instance.files.render(following(next, "a"));
    await old.instance.start();
    const receiver = async (): Promise<string | undefined> =>
      (await old.instance.status.observe(LIMIT)).receiver?.status;
    await untilInstance("it waits", async () => await receiver() === "waiting");
    await old.instance.files.render(STANDALONE);
    await old.instance.sessions.stopReceiving(LIMIT);
    assertEquals(await receiver(), undefined);
  }));

testRewind(
  "rewind() leaves no segment of a timeline above the source's, and distrusts a late fork (R48)",
  () =>
    withKit(async (kit) => {
      const pair = await diverge(kit, (old) => writeRow(old, 3));
      const { old, next, switchLsn } = pair;
      await old.instance.start();
      await old.instance.wal.createFillerHistory(8);
      await old.instance.promote(LIMIT);
      await old.instance.stop("fast");
      await next.instance.checkpoint(LIMIT);
      const options = { source: sourceOf(next), ...LOGIN, timeoutMs: LIMIT_MS, latestForkLsn: switchLsn - 1 };
      assertEquals(await old.instance.rejoin.rewind({ ...options, reason: { kind: "scratch" } }), {
        kind: "failed",
        why: "pg_rewind reported a later point of divergence than expected",
      });
      await assertRewinds(pair);
      assertEquals(await old.instance.wal.timelineAt(switchLsn + 1), 6);
    }),
);
