/**
 * Tests `rewind()`, which runs pg_rewind so that an old primary can follow the new one, with real servers.
 *
 * Its result is "done", "not_started" if it may be tried again, or "failed" if a clone is needed. A data directory is
 * "present" while it can be used. `STANDALONE` is a configuration without an upstream, and `createFillerHistory(n)`
 * makes the next promotion choose timeline n. The steps of a test share its servers, and run in order.
 *
 * Numbers such as R29 and T42 are rules and traps in docs/internals/rules.md. R29 covers most tests here: a data
 * directory that has diverged is rewound if possible, and cloned otherwise.
 *
 * @module
 */
import { assert, assertEquals, assertGreater, assertMatch } from "@std/assert";
import { listNames, pathExists, present } from "../../base/mod.ts";
import type { Instance } from "../../pg/instance/mod.ts";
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
/** The kit's servers have small WAL segments. */
const SEGMENT_BYTES = 1024 * 1024;
/** Any timeline above 2, on which the kit's primaries start, would do. */
const NEW_PRIMARY_TIMELINE = 6;

type Rewind = Instance["rejoin"]["rewind"];

interface Pair {
  readonly oldPrimary: TestInstance;
  readonly newPrimary: TestInstance;
}

interface DivergedPair extends Pair {
  /** Where the new primary's timeline branches off. */
  readonly switchLsn: number;
}

testRewind("if the old primary has two commits of its own (R29)", async (kit, t) => {
  // Both primaries run, and have row 1. The new one also has row 2. Their timelines fork at `switchLsn`.
  const pair = await startSplitBrain(kit);
  const { oldPrimary, switchLsn } = pair;
  await writeRow(oldPrimary, 3);
  await oldPrimary.instance.status.probe(LIMIT);
  await writeRow(oldPrimary, 4);
  await crashAndRecover(oldPrimary);

  await t.step("countDiscardedWal() counts them, but not the health probe between them", async () => {
    const discarded = present(await oldPrimary.instance.wal.countDiscardedWal(switchLsn), "a count");

    assertEquals(discarded.commits, 2);
    assertGreater(discarded.bytes, 0);
  });

  // assertRewinds() rewinds and starts the old primary, and expects exactly the rows 1 and 2 there.
  await t.step("rewind() discards them", () => assertRewinds(pair));
});

/** Moves on by three segments, and removes those up to `lsn`, as a checkpoint does when no slot retains them. */
async function removeWalUpTo({ instance, dataDir }: TestInstance, lsn: number): Promise<void> {
  for (let count = 0; count < 3; count++) {
    await instance.query("select pg_switch_wal()", [], LIMIT);
    await instance.checkpoint(LIMIT);
  }
  const segments = (await listNames(`${dataDir}/pg_wal`)).filter((name) => /^[0-9A-F]{24}$/.test(name));
  for (const name of segments) {
    const isOld = segmentOfName(name, SEGMENT_BYTES) <= segmentOf(lsn, SEGMENT_BYTES);
    if (isOld) await Deno.remove(`${dataDir}/pg_wal/${name}`);
  }
}

// T42: pg_rewind keeps the old timeline's segment at the fork, which recovery reads if the new one's is missing.
testRewind("rewind() removes the discarded WAL even if the source has lost the fork's segment (T42)", async (kit) => {
  // The old primary is stopped, and has committed row 3 after the fork.
  const pair = await diverge(kit);
  await removeWalUpTo(pair.newPrimary, pair.switchLsn);

  const result = await rewind(pair);

  assertEquals(result, { kind: "done" });
  const remaining = await pair.oldPrimary.instance.wal.countDiscardedWal(pair.switchLsn);
  assertEquals(remaining?.commits ?? 0, 0);
});

// T18: pg_rewind needs a cleanly stopped target.
testRewind("rewind() recovers a crashed primary first (T18, R29)", async (kit) => {
  const pair = await startSplitBrain(kit);
  await writeRow(pair.oldPrimary, 3);
  await crash(pair.oldPrimary);

  await assertRewinds(pair);
});

// R9: the probe is a commit, which does not wait for standbys.
testRewind("rewind() works if only a health probe has diverged, which changes no page (R9, R29)", async (kit) => {
  const pair = await startSplitBrain(kit);
  const { oldPrimary, switchLsn } = pair;
  await oldPrimary.instance.status.probe(LIMIT);
  await crashAndRecover(oldPrimary);
  assertEquals((await oldPrimary.instance.wal.countDiscardedWal(switchLsn))?.commits, 0);

  await assertRewinds(pair);
});

testRewind("rewind() leaves the data unchanged if it cannot reach its source", async (kit) => {
  const pair = await diverge(kit);
  await pair.newPrimary.instance.stop("fast");

  const result = await rewind(pair);

  assertEquals(result.kind, "not_started");
  assertEquals(await dataStateOf(pair.oldPrimary), "present");
  await pair.oldPrimary.instance.start();
  // It still has its own row 3, and not the new primary's row 2.
  assertEquals(await readRows(pair.oldPrimary), [1, 3]);
});

testRewind("rewind() leaves the data usable if its source refuses the connection after the dry run", async (kit) => {
  const pair = await diverge(kit);
  await pair.newPrimary.instance.checkpoint(LIMIT);
  const source = addressOf(pair.newPrimary);
  // Nothing listens on the stopped server's port.
  const switchToClosedPort = (): void => {
    source.port = pair.oldPrimary.port;
  };

  // The dry run reports progress once it has connected, so only the real run gets the closed port.
  const result = await rewind(pair, { source, onProgress: switchToClosedPort });

  assertEquals(result.kind, "not_started");
  assertEquals(await dataStateOf(pair.oldPrimary), "present");
});

testRewind("if a rewind is aborted after it has begun (R29)", async (kit, t) => {
  const pair = await diverge(kit);
  const { oldPrimary, newPrimary } = pair;
  await newPrimary.instance.checkpoint(LIMIT);

  await t.step("the data directory is marked as unusable", async () => {
    const controller = new AbortController();
    const rewinding = rewind(pair, { signal: controller.signal });
    await waitUntil("the rewind's marker file exists", () => pathExists(`${oldPrimary.dataDir}.rewinding`));

    controller.abort();

    assertEquals((await rewinding).kind, "failed");
    const state = await oldPrimary.instance.data.inspect();
    assert(state.kind === "unusable");
    assertMatch(state.reason, /did not finish/);
  });

  await t.step("a clone repairs it", async () => {
    await oldPrimary.instance.rejoin.clone(cloneFrom(newPrimary));

    await startFollowing(pair);
    // These are the new primary's rows.
    assertEquals(await readRows(oldPrimary), [1, 2]);
  });

  await t.step("dropOld() leaves only the two servers' data and run directories", async () => {
    await oldPrimary.instance.data.dropOld({ kind: "scratch" });

    assertEquals(await listNames(kit.root), ["a", "a.run", "b", "b.run"]);
  });
});

testRewind("rewind() asks for a clone if pg_rewind finds nothing to do (R29)", async (kit) => {
  const oldPrimary = await kit.primary("a");
  const newPrimary = await kit.standby("b", oldPrimary);
  // A WAL receiver reports "streaming" before it has requested WAL. It would then miss the shutdown checkpoint.
  await writeRow(oldPrimary, 1);
  await waitUntil("the standby has the row", () => hasReplayedAll(newPrimary, oldPrimary));
  // After a clean stop, the standby has all of the old primary's WAL.
  await oldPrimary.instance.stop("fast");
  await newPrimary.instance.promote(LIMIT);
  await newPrimary.instance.checkpoint(LIMIT);

  const result = await rewind({ oldPrimary, newPrimary });

  assert(result.kind === "failed", JSON.stringify(result));
  assertMatch(result.why, /clone/);
  assertEquals(await dataStateOf(oldPrimary), "present");
});

// pgraft finds a directory's processes by their working directory, which also works after its own restart.
testRewind("a hanging pg_rewind occupies the data directory until it is aborted (R23)", async (kit) => {
  const pair = await diverge(kit);
  const { processes } = pair.oldPrimary.instance;
  // With the source frozen, pg_rewind hangs while it connects.
  const { pid } = present(await pair.newPrimary.instance.processes.postmaster(), "a postmaster");
  Deno.kill(pid, "SIGSTOP");
  using cleanup = new DisposableStack();
  cleanup.defer(() => Deno.kill(pid, "SIGCONT"));
  const controller = new AbortController();

  const rewinding = rewind(pair, { signal: controller.signal });
  await waitUntil("pg_rewind is found", () => processes.isOccupied());
  controller.abort();

  assertEquals((await rewinding).kind, "not_started");
  assertEquals(processes.isOccupied(), false);
});

// R48: a member that returns from a lost site can be on a timeline that the others have never seen.
testRewind("if the old primary is on a higher timeline than its source (R48)", async (kit, t) => {
  const pair = await diverge(kit);
  const { oldPrimary, newPrimary, switchLsn } = pair;
  await oldPrimary.instance.start();
  // Any higher timeline would do.
  await oldPrimary.instance.wal.createFillerHistory(NEW_PRIMARY_TIMELINE + 2);
  await oldPrimary.instance.promote(LIMIT);
  await oldPrimary.instance.stop("fast");
  await newPrimary.instance.checkpoint(LIMIT);

  await t.step("rewind() rejects a later fork than the caller expects", async () => {
    // The real fork is one byte later than this bound.
    const result = await rewind(pair, { latestForkLsn: switchLsn - 1 });

    assertEquals(result, { kind: "failed", why: "pg_rewind reported a later point of divergence than expected" });
  });

  await t.step("without that bound, rewind() leaves no WAL of the higher timeline", async () => {
    await assertRewinds(pair);

    // Just after the fork, the WAL is the new primary's.
    assertEquals(await oldPrimary.instance.wal.timelineAt(switchLsn + 1), NEW_PRIMARY_TIMELINE);
  });
});

// T39: such a walreceiver survives an empty primary_conninfo.
Deno.test("stopReceiving() terminates a walreceiver that waits at the end of a timeline", () =>
  withInstances(async (kit) => {
    // Without a rewind, the old primary cannot switch to the new timeline.
    const { oldPrimary: { instance }, newPrimary } = await diverge(kit);
    await instance.files.render(following(newPrimary, "a"));
    await instance.start();
    const observeReceiver = async () => (await instance.status.observe(LIMIT)).receiver;
    await waitUntil("the walreceiver waits", async () => (await observeReceiver())?.status === "waiting");
    await instance.files.render(STANDALONE);

    await instance.sessions.stopReceiving(LIMIT);

    assertEquals(await observeReceiver(), null);
  }));

/** Promotes a standby while its primary still runs. Both have row 1, and only the new primary has row 2. */
async function startSplitBrain(kit: InstanceKit): Promise<DivergedPair> {
  const oldPrimary = await kit.primary("a");
  await writeRow(oldPrimary, 1);
  const newPrimary = await kit.standby("b", oldPrimary);
  await waitUntil("the standby has the row", () => hasReplayedAll(newPrimary, oldPrimary));

  const { instance } = newPrimary;
  await instance.files.render(STANDALONE);
  await instance.reload();
  await waitUntil("the walreceiver has exited", async () => (await instance.status.observe(LIMIT)).receiver === null);
  await instance.slots.setSlots(["pgraft_a"]);
  await instance.wal.createFillerHistory(NEW_PRIMARY_TIMELINE);
  await instance.promote(LIMIT);
  await writeRow(newPrimary, 2);

  const { switchLsn } = present(await instance.wal.history(NEW_PRIMARY_TIMELINE), "a history");
  return { oldPrimary, newPrimary, switchLsn };
}

/** Creates a running new primary with the rows 1 and 2, and a stopped old primary with the rows 1 and 3. */
async function diverge(kit: InstanceKit): Promise<DivergedPair> {
  const pair = await startSplitBrain(kit);
  await writeRow(pair.oldPrimary, 3);
  await crashAndRecover(pair.oldPrimary);
  return pair;
}

async function crash({ instance }: TestInstance): Promise<void> {
  await instance.stop("immediate");
  await instance.files.render(STANDALONE);
}

/** Crashes a server, lets it recover as a standby, and stops it cleanly, as pgraft does with an old primary (R12). */
async function crashAndRecover(server: TestInstance): Promise<void> {
  await crash(server);
  await server.instance.start();
  await server.instance.stop("fast");
}

function addressOf({ port }: TestInstance): { host: string; port: number } {
  return { host: "127.0.0.1", port };
}

function rewind({ oldPrimary, newPrimary }: Pair, options: Partial<Parameters<Rewind>[0]> = {}): ReturnType<Rewind> {
  // The reason says why the old primary's data may be destroyed.
  const defaults = { source: addressOf(newPrimary), reason: { kind: "scratch" }, ...LOGIN, ...LIMIT } as const;
  return oldPrimary.instance.rejoin.rewind({ ...defaults, ...options });
}

/** Asserts that a rewind makes the old primary a streaming standby with exactly the new primary's rows. */
async function assertRewinds(pair: Pair): Promise<void> {
  // pg_rewind sees the source's new timeline only after a checkpoint.
  await pair.newPrimary.instance.checkpoint(LIMIT);

  assertEquals(await rewind(pair), { kind: "done" });

  assert(await pathExists(`${pair.oldPrimary.dataDir}/standby.signal`));
  await startFollowing(pair);
  assertEquals(await readRows(pair.oldPrimary), [1, 2]);
}

async function startFollowing({ oldPrimary, newPrimary }: Pair): Promise<void> {
  await oldPrimary.instance.files.render(following(newPrimary, "a"));
  await oldPrimary.instance.start();
  await waitUntil("the old primary streams", () => isStreaming(oldPrimary));
  await waitUntil("the old primary has caught up", () => hasReplayedAll(oldPrimary, newPrimary));
}

async function dataStateOf({ instance }: TestInstance): Promise<string> {
  return (await instance.data.inspect()).kind;
}

/** Registers a test that is skipped without pg_rewind. */
function testRewind(name: string, test: (kit: InstanceKit, t: Deno.TestContext) => Promise<void>): void {
  Deno.test(name, { ignore: !PROGRAMS.hasRewind }, (t) => withInstances((kit) => test(kit, t)));
}
