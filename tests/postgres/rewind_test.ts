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
  waitUntil,
  withInstances,
  writeRow,
} from "../kits/pg/instance/instance_kit.ts";
import { segmentOf, segmentOfName } from "../../pg/instance/wal/file_names.ts";

const LIMIT = { timeoutMs: LIMIT_MS };

interface DivergedPair {
  readonly oldPrimary: TestInstance;
  readonly newPrimary: TestInstance;
  readonly switchLsn: number;
}

/**
 * Promotes a standby to timeline 6 while its primary still runs. Both have row 1, and only the new primary has row 2.
 * The old one then runs `writeAlone` and crashes. If `sealed`, it recovers and shuts down cleanly, as in R12.
 */
async function diverge(
  kit: InstanceKit,
  writeAlone: (oldPrimary: TestInstance) => Promise<unknown>,
  { sealed } = { sealed: true },
): Promise<DivergedPair> {
  const oldPrimary = await kit.primary("a");
  await writeRow(oldPrimary, 1);
  const newPrimary = await kit.standby("b", oldPrimary);
  await waitUntil("b has the row", () => hasReplayedAll(newPrimary, oldPrimary));

  await newPrimary.instance.files.render(STANDALONE);
  await newPrimary.instance.reload();
  await waitUntil(
    "the walreceiver has exited",
    async () => (await newPrimary.instance.status.observe(LIMIT)).receiver === null,
  );
  await newPrimary.instance.slots.setSlots(["pgraft_a"]);
  await newPrimary.instance.wal.createFillerHistory(6);
  await newPrimary.instance.promote(LIMIT);
  await writeRow(newPrimary, 2);

  await writeAlone(oldPrimary);
  await oldPrimary.instance.stop("immediate");
  await oldPrimary.instance.files.render(STANDALONE);
  if (sealed) {
    await oldPrimary.instance.start();
    await oldPrimary.instance.stop("fast");
  }

  const branch = await newPrimary.instance.wal.history(6);
  assert(branch !== null);
  return { oldPrimary, newPrimary, switchLsn: branch.switchLsn };
}

function sourceOf(server: TestInstance): { host: string; port: number } {
  return { host: "127.0.0.1", port: server.port };
}

async function startFollowing({ oldPrimary, newPrimary }: DivergedPair): Promise<void> {
  await oldPrimary.instance.files.render(following(newPrimary, "a"));
  await oldPrimary.instance.start();
  await waitUntil("the old primary streams", () => isStreaming(oldPrimary));
  await waitUntil("the old primary has caught up", () => hasReplayedAll(oldPrimary, newPrimary));
}

/** Asserts that the old primary is rewound, streams, and has exactly the new primary's rows. */
async function assertRewinds(pair: DivergedPair): Promise<void> {
  const { oldPrimary, newPrimary } = pair;
  await newPrimary.instance.checkpoint(LIMIT);
  const options = { source: sourceOf(newPrimary), ...LOGIN, timeoutMs: LIMIT_MS };
  assertEquals(await oldPrimary.instance.rejoin.rewind({ ...options, reason: { kind: "scratch" } }), { kind: "done" });
  await Deno.stat(`${oldPrimary.dataDir}/standby.signal`);
  await startFollowing(pair);
  assertEquals(await readRows(oldPrimary), [1, 2]);
}

/** Without pg_rewind there is nothing to test. */
function testRewind(name: string, fn: () => Promise<void>): void {
  Deno.test({ name, ignore: !PROGRAMS.hasRewind, fn });
}

testRewind("rewind() discards the commits that only the old primary has (R29)", () =>
  withInstances(async (kit) => {
    const pair = await diverge(kit, async (oldPrimary) => {
      await writeRow(oldPrimary, 3);
      await oldPrimary.instance.status.probe(LIMIT);
      await writeRow(oldPrimary, 4);
    });
    const { oldPrimary, switchLsn } = pair;

    const discarded = await oldPrimary.instance.wal.countDiscardedWal(switchLsn);
    assertEquals(discarded?.commits, 2);
    assert((discarded?.bytes ?? 0) > 0);

    await assertRewinds(pair);
  }));

testRewind(
  "rewind() removes the discarded WAL even if the source no longer has the segment of the divergence (T42)",
  () =>
    withInstances(async (kit) => {
      const { oldPrimary, newPrimary, switchLsn } = await diverge(kit, (oldPrimary) => writeRow(oldPrimary, 3));

      for (const _ of [1, 2, 3]) {
        await newPrimary.instance.query("select pg_switch_wal()", [], LIMIT);
        await newPrimary.instance.checkpoint(LIMIT);
      }
      // Remove the segments up to the divergence, as a checkpoint does when no slot retains them.
      const segmentBytes = 1 << 20;
      const files = (await listNames(`${newPrimary.dataDir}/pg_wal`)).filter((name) =>
        /^[0-9A-F]{24}$/.test(name) && segmentOfName(name, segmentBytes) <= segmentOf(switchLsn, segmentBytes)
      );
      for (const name of files) {
        await Deno.remove(`${newPrimary.dataDir}/pg_wal/${name}`);
      }

      const source = sourceOf(newPrimary);
      assertEquals(
        await oldPrimary.instance.rejoin.rewind({ reason: { kind: "scratch" }, source, ...LOGIN, timeoutMs: LIMIT_MS }),
        { kind: "done" },
      );
      assertEquals((await oldPrimary.instance.wal.countDiscardedWal(switchLsn))?.commits ?? 0, 0);
    }),
);

testRewind("rewind() recovers a crashed primary first (T18, R29)", () =>
  withInstances(async (kit) => {
    const pair = await diverge(kit, (oldPrimary) => writeRow(oldPrimary, 3), { sealed: false });
    await assertRewinds(pair);
  }));

testRewind(
  "rewind() works if the only divergent WAL is from probes, which change no page (R9, R29)",
  () =>
    withInstances(async (kit) => {
      const pair = await diverge(kit, (oldPrimary) => oldPrimary.instance.status.probe(LIMIT));
      const { oldPrimary, switchLsn } = pair;
      assertEquals((await oldPrimary.instance.wal.countDiscardedWal(switchLsn))?.commits, 0);
      await assertRewinds(pair);
    }),
);

testRewind(
  "rewind() leaves the data directory unchanged if it cannot reach its source",
  () =>
    withInstances(async (kit) => {
      const { oldPrimary, newPrimary } = await diverge(kit, (oldPrimary) => writeRow(oldPrimary, 3));
      await newPrimary.instance.stop("fast");

      const result = await oldPrimary.instance.rejoin.rewind({
        reason: { kind: "scratch" },
        ...LOGIN,
        source: sourceOf(newPrimary),
        timeoutMs: LIMIT_MS,
      });

      assertEquals(result.kind, "not_started");
      assertEquals((await oldPrimary.instance.data.inspect()).kind, "present");
      await oldPrimary.instance.start();
      assertEquals(await readRows(oldPrimary), [1, 3]);
    }),
);

testRewind(
  "rewind() leaves the data directory usable if its source refuses the connection after the dry run",
  () =>
    withInstances(async (kit) => {
      const { oldPrimary, newPrimary } = await diverge(kit, (oldPrimary) => writeRow(oldPrimary, 3));
      await newPrimary.instance.checkpoint(LIMIT);
      const source = { ...sourceOf(newPrimary) };

      const result = await oldPrimary.instance.rejoin.rewind({
        reason: { kind: "scratch" },
        ...LOGIN,
        source,
        timeoutMs: LIMIT_MS,
        // Nothing listens on the stopped server's port.
        onProgress: () => source.port = oldPrimary.port,
      });

      assertEquals(result.kind, "not_started");
      assertEquals((await oldPrimary.instance.data.inspect()).kind, "present");
    }),
);

testRewind(
  "a killed rewind marks the data directory as unusable, and a clone repairs it (R29)",
  () =>
    withInstances(async (kit) => {
      const pair = await diverge(kit, (oldPrimary) => writeRow(oldPrimary, 3));
      const { oldPrimary, newPrimary } = pair;
      await newPrimary.instance.checkpoint(LIMIT);

      const abort = new AbortController();
      const running = oldPrimary.instance.rejoin.rewind({
        reason: { kind: "scratch" },
        ...LOGIN,
        source: sourceOf(newPrimary),
        timeoutMs: LIMIT_MS,
        signal: abort.signal,
      });
      await waitUntil("the marker file exists", async () => {
        const names = await Array.fromAsync(Deno.readDir(kit.root));
        return names.some(({ name }) => name === "a.rewinding");
      });
      abort.abort();

      assertEquals((await running).kind, "failed");
      const state = await oldPrimary.instance.data.inspect();
      assert(state.kind === "unusable" && /did not finish/.test(state.reason));

      await oldPrimary.instance.rejoin.clone(cloneFrom(newPrimary));
      await startFollowing(pair);
      assertEquals(await readRows(oldPrimary), [1, 2]);

      await oldPrimary.instance.data.dropOld({ kind: "scratch" });
      const names = (await Array.fromAsync(Deno.readDir(kit.root))).map(({ name }) => name);
      assertEquals(names.toSorted(), ["a", "a.run", "b", "b.run"]);
    }),
);

testRewind(
  "rewind() fails and asks for a clone if pg_rewind finds nothing to do (R29)",
  () =>
    withInstances(async (kit) => {
      const oldPrimary = await kit.primary("a");
      const newPrimary = await kit.standby("b", oldPrimary);
      // A WAL receiver reports "streaming" before it has requested WAL. It would then miss the shutdown checkpoint.
      await writeRow(oldPrimary, 1);
      await waitUntil("b has the row", () => hasReplayedAll(newPrimary, oldPrimary));
      await oldPrimary.instance.stop("fast");
      await newPrimary.instance.promote(LIMIT);
      await newPrimary.instance.checkpoint(LIMIT);

      const result = await oldPrimary.instance.rejoin.rewind({
        reason: { kind: "scratch" },
        ...LOGIN,
        source: sourceOf(newPrimary),
        timeoutMs: LIMIT_MS,
      });

      assert(result.kind === "failed" && /clone/.test(result.why), JSON.stringify(result));
      assertEquals((await oldPrimary.instance.data.inspect()).kind, "present");
    }),
);

testRewind(
  "pg_rewind runs in the data directory, so that it is found even without its agent (R23)",
  () =>
    withInstances(async (kit) => {
      const { oldPrimary, newPrimary } = await diverge(kit, (oldPrimary) => writeRow(oldPrimary, 3));
      const postmaster = await newPrimary.instance.processes.postmaster();
      assert(postmaster);
      const aborting = new AbortController();
      const { signal } = aborting;

      // With the source frozen, pg_rewind hangs while it connects.
      Deno.kill(postmaster.pid, "SIGSTOP");
      try {
        const source = sourceOf(newPrimary);
        const rewinding = oldPrimary.instance.rejoin.rewind({
          reason: { kind: "scratch" },
          ...LOGIN,
          source,
          ...LIMIT,
          signal,
        });
        await waitUntil("pg_rewind is found", () => oldPrimary.instance.processes.isOccupied());
        aborting.abort();
        assertEquals((await rewinding).kind, "not_started");
        assertEquals(oldPrimary.instance.processes.isOccupied(), false);
      } finally {
        Deno.kill(postmaster.pid, "SIGCONT");
      }
    }),
);

Deno.test("stopReceiving() terminates a walreceiver that waits at the end of a timeline (T39)", () =>
  withInstances(async (kit) => {
    const { oldPrimary, newPrimary } = await diverge(kit, (server) => writeRow(server, 3));
    await oldPrimary.instance.files.render(following(newPrimary, "a"));
    await oldPrimary.instance.start();
    const receiver = async (): Promise<string | undefined> =>
      (await oldPrimary.instance.status.observe(LIMIT)).receiver?.status;
    await waitUntil("the walreceiver waits", async () => await receiver() === "waiting");

    await oldPrimary.instance.files.render(STANDALONE);
    await oldPrimary.instance.sessions.stopReceiving(LIMIT);
    assertEquals(await receiver(), undefined);
  }));

testRewind(
  "rewind() rejects a later divergence than expected, and leaves no WAL of a higher timeline (R48)",
  () =>
    withInstances(async (kit) => {
      const pair = await diverge(kit, (oldPrimary) => writeRow(oldPrimary, 3));
      const { oldPrimary, newPrimary, switchLsn } = pair;

      // Move the old primary to timeline 8, above the source's 6.
      await oldPrimary.instance.start();
      await oldPrimary.instance.wal.createFillerHistory(8);
      await oldPrimary.instance.promote(LIMIT);
      await oldPrimary.instance.stop("fast");
      await newPrimary.instance.checkpoint(LIMIT);

      const options = { source: sourceOf(newPrimary), ...LOGIN, timeoutMs: LIMIT_MS, latestForkLsn: switchLsn - 1 };
      assertEquals(await oldPrimary.instance.rejoin.rewind({ ...options, reason: { kind: "scratch" } }), {
        kind: "failed",
        why: "pg_rewind reported a later point of divergence than expected",
      });

      await assertRewinds(pair);
      assertEquals(await oldPrimary.instance.wal.timelineAt(switchLsn + 1), 6);
    }),
);
