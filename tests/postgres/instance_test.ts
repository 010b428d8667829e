/**
 * Tests one PostgreSQL instance with real servers. `files.render()` writes the configuration that pgraft owns:
 * `STANDALONE` has no upstream, and rejects clients unless `hba` is "open". `createFillerHistory(n)` writes placeholder
 * history files, so that the next promotion chooses timeline n.
 *
 * @module
 */
import { pause, pidsIn, systemClock } from "../../base/mod.ts";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { join } from "node:path";
import postgres from "postgres";
import {
  ABSENT_STANDBY,
  following,
  hasReplayedAll,
  type InstanceKit,
  isStreaming,
  LIMIT_MS,
  readRows,
  STANDALONE,
  type TestInstance,
  waitUntil,
  withInstances,
  writeRow,
} from "../kits/pg/instance/instance_kit.ts";
import { InstanceError } from "../../pg/instance/host/errors.ts";

const LIMIT = { timeoutMs: LIMIT_MS };

Deno.test("initialize() creates a data directory that starts as a standby (R25)", () =>
  withInstances(async (kit) => {
    const { instance, dataDir } = await kit.make("a");
    assertEquals(await instance.data.inspect(), { kind: "empty" });

    const { systemId } = await instance.bootstrap.initialize({});
    const state = await instance.data.inspect();
    assert(state.kind === "present");
    assertEquals([state.systemId, state.controlState, state.timeline], [systemId, "shut down", 1]);
    assert(state.hasChecksums);
    assertEquals(((await Deno.stat(dataDir)).mode ?? 0) & 0o777, 0o700);
    await Deno.stat(join(dataDir, "standby.signal"));

    await instance.files.render(STANDALONE);
    await instance.start();
    const status = await instance.status.observe(LIMIT);
    assertEquals([status.inRecovery, status.systemId, status.sessions], [true, systemId, 0]);
    assertEquals(status.drift, []);

    await instance.stop("fast");
    assertEquals(instance.processes.isOccupied(), false);
    assertEquals(await instance.processes.postmaster(), null);
  }));

Deno.test("promote() chooses the timeline after the fillers, and keeps standby.signal (R17, R25)", () =>
  withInstances(async (kit) => {
    const { instance, dataDir } = await kit.initialized("a");
    await instance.files.render(STANDALONE);
    await instance.start();

    await instance.wal.createFillerHistory(7);
    await instance.promote(LIMIT);

    assertEquals((await instance.status.observe(LIMIT)).timeline, 7);
    assertEquals((await instance.wal.history(7))?.parent, 1);
    assertEquals(await instance.wal.history(6), null);
    // With this file, a start that pgraft does not control gives a standby.
    await Deno.stat(join(dataDir, "standby.signal"));
  }));

Deno.test("promote() replays all received WAL even if replay was paused (T37)", () =>
  withInstances(async (kit) => {
    const a = await kit.primary("a");
    const b = await kit.standby("b", a);
    await b.instance.query("select pg_wal_replay_pause()");
    await waitUntil("replay is paused", async () => {
      const status = await b.instance.status.observe(LIMIT);
      return status.replayPaused;
    });

    await writeRow(a, 1);
    const { flushLsn } = await a.instance.status.observe(LIMIT);
    await waitUntil("b has flushed the row", async () => {
      const status = await b.instance.status.observe(LIMIT);
      return (status.receiveLsn ?? 0) >= (flushLsn ?? Infinity);
    });

    await a.instance.stop("immediate");
    await b.instance.promote(LIMIT);
    assertEquals(await readRows(b), [1]);
  }));

Deno.test("a standby that followed a promotion past fillers recovers on that timeline after a crash (R14, R17)", () =>
  withInstances(async (kit) => {
    const a = await kit.primary("a");
    const b = await kit.standby("b", a);
    const c = await kit.standby("c", a);
    await b.instance.slots.setSlots(["pgraft_c"]);

    // Promote b to timeline 9, and let c follow it.
    await a.instance.stop("fast");
    await b.instance.wal.createFillerHistory(9);
    await b.instance.promote(LIMIT);
    await c.instance.files.render(following(b, "c"));
    await c.instance.reload();
    await writeRow(b, 1);
    await waitUntil("c has the row", () => hasReplayedAll(c, b));
    const before = (await c.instance.status.observe(LIMIT)).replayLsn ?? Infinity;

    // Crash c, and start it without an upstream.
    await c.instance.stop("immediate");
    await c.instance.files.render(STANDALONE);
    await c.instance.start();

    const status = await c.instance.status.observe(LIMIT);
    assert((status.replayLsn ?? 0) >= before);
    assertEquals(await readRows(c), [1]);
    assertEquals(await c.instance.wal.timelineAt(status.replayLsn ?? 0), 9);

    // The old primary knows only its own timeline, and none for a position beyond its WAL.
    const branch = await c.instance.wal.history(9);
    assertEquals(await a.instance.wal.timelineAt(branch?.switchLsn ?? 0), 2);
    assertEquals(await a.instance.wal.timelineAt(2 ** 50), null);

    // A promotion of c branches from timeline 9.
    await c.instance.wal.createFillerHistory(20);
    await c.instance.promote(LIMIT);
    assertEquals((await c.instance.wal.history(20))?.parent, 9);
  }));

/** Asserts that each history file that is not in `seen` yet has the right owner and is not empty. */
function checkNewHistories(walDir: string, seen: Set<string>, uid: number): void {
  for (const { name } of Deno.readDirSync(walDir)) {
    if (!name.endsWith(".history") || seen.has(name)) continue;
    seen.add(name);
    const result = Deno.statSync(join(walDir, name));
    assertEquals([result.uid, result.size > 0], [uid, true], name);
  }
}

Deno.test("createFillerHistory() writes each history file atomically, since a server may read it at any time (R17)", () =>
  withInstances(async (kit) => {
    const { instance, dataDir } = await kit.initialized("a");
    const walDir = join(dataDir, "pg_wal");
    const uid = Deno.uid() ?? -1;
    const seen = new Set<string>();
    let isOver = false;

    const createFillers = async (): Promise<void> => {
      try {
        await instance.wal.createFillerHistory(200);
      } finally {
        isOver = true;
      }
    };
    const watchFiles = async (): Promise<void> => {
      while (!isOver) {
        checkNewHistories(walDir, seen, uid);
        await new Promise((resolve) => setTimeout(resolve, 0));
      }
    };

    await Promise.all([createFillers(), watchFiles()]);
    checkNewHistories(walDir, seen, uid);

    // Timelines 2 to 199.
    assertEquals(seen.size, 198);
    const names = (await Array.fromAsync(Deno.readDir(walDir))).map(({ name }) => name);
    assertEquals(names.filter((name) => name.endsWith(".pgraft-new")), []);
  }));

Deno.test("clone() creates a streaming standby", () =>
  withInstances(async (kit) => {
    const a = await kit.primary("a");
    await writeRow(a, 1);

    const b = await kit.standby("b", a);
    await waitUntil("b has the row", () => hasReplayedAll(b, a));
    assertEquals(await readRows(b), [1]);

    const status = await a.instance.status.observe(LIMIT);
    assertEquals(status.replication.map(({ name, state }) => [name, state]), [["b", "streaming"]]);
    const receiver = (await b.instance.status.observe(LIMIT)).receiver;
    assertEquals(receiver?.receivedTli, 2);
  }));

Deno.test("a standby without an upstream stops its walreceiver and waits (R12, R13)", () =>
  withInstances(async (kit) => {
    const a = await kit.primary("a");
    const b = await kit.standby("b", a);

    await b.instance.files.render(STANDALONE);
    await b.instance.reload();
    await waitUntil("the walreceiver has exited", async () => {
      const status = await b.instance.status.observe(LIMIT);
      return status.receiver === null && status.startupWaits;
    });

    await b.instance.files.render(following(a, "b"));
    await b.instance.reload();
    await waitUntil("b streams again", () => isStreaming(b));
  }));

function clientOf(server: TestInstance): postgres.Sql {
  return postgres({
    host: "127.0.0.1",
    port: server.port,
    user: "app",
    database: "postgres",
    pass: "",
    max: 1,
    fetch_types: false,
    connect_timeout: 5,
    onnotice: () => {},
  });
}

const ACCEPTING_CLIENTS = { ...STANDALONE, hba: "open" as const };
const TRUST_APP = { hbaRules: [{ name: "app", rule: "host all app 127.0.0.1/32 trust" }] };

/** Whether the role `app` can log in. Any failure but a rejection by pg_hba.conf fails the test. */
async function canLogIn(server: TestInstance): Promise<boolean> {
  const sql = clientOf(server);
  try {
    await sql`select 1`;
    return true;
  } catch (error) {
    assert(error instanceof Error);
    assert(/pg_hba/.test(error.message), error.message);
    return false;
  } finally {
    await sql.end({ timeout: 1 });
  }
}

Deno.test("an instance that rejects clients still accepts replication (R22)", () =>
  withInstances(async (kit) => {
    const a = await kit.primary("a", TRUST_APP);
    await a.instance.query("create role app login");
    assertEquals(await canLogIn(a), false);
    await kit.standby("b", a);

    await a.instance.files.render(ACCEPTING_CLIENTS);
    await a.instance.reload();
    assertEquals(await canLogIn(a), true);

    await a.instance.files.render(STANDALONE);
    await a.instance.reload();
    assertEquals(await canLogIn(a), false);
  }));

Deno.test("endSessions() terminates clients, but not walsenders or the agent's sessions (R22)", () =>
  withInstances(async (kit) => {
    const a = await kit.primary("a", TRUST_APP);
    await a.instance.query("create role app login");
    await a.instance.files.render(ACCEPTING_CLIENTS);
    await a.instance.reload();
    await kit.standby("b", a);

    const sql = clientOf(a);
    kit.defer(() => sql.end({ timeout: 1 }));
    await sql`select 1`;
    const busy = sql`select pg_sleep(1000)`.catch((error) => error.code);
    await waitUntil("the client is seen", async () => (await a.instance.status.observe(LIMIT)).sessions === 1);

    await a.instance.files.render(STANDALONE);
    await a.instance.reload();
    // The result is the number of sessions that remain.
    assertEquals(await a.instance.sessions.endSessions(LIMIT), 0);
    // 57P01 is admin_shutdown.
    assert(["57P01", "CONNECTION_CLOSED"].includes(await busy));
    const status = await a.instance.status.observe(LIMIT);
    assertEquals([status.sessions, status.replication.length], [0, 1]);
  }));

Deno.test("endSessions() terminates a client that has not authenticated yet (R22)", () =>
  withInstances(async (kit) => {
    const a = await kit.primary("a", TRUST_APP);
    await a.instance.files.render(ACCEPTING_CLIENTS);
    await a.instance.reload();
    const connection = await Deno.connect({ hostname: "127.0.0.1", port: a.port });
    kit.defer(() => connection.close());
    await waitUntil("the server has a process for it", async () => await countUnauthenticated(a) === 1);

    await a.instance.files.render(STANDALONE);
    await a.instance.reload();
    assertEquals(await a.instance.sessions.endSessions(LIMIT), 0);
    assertEquals(await countUnauthenticated(a), 0);
  }));

/** The server's processes that pg_stat_activity does not list, apart from the postmaster. */
async function countUnauthenticated({ instance, dataDir }: TestInstance): Promise<number> {
  const listed = await instance.query<{ pid: number }>("select pid from pg_stat_activity");
  return pidsIn(dataDir).length - listed.length - 1;
}

Deno.test("barrier() waits for a synchronous standby, and isCommitWaiting() detects a blocked commit (R20, T8)", () =>
  withInstances(async (kit) => {
    const a = await kit.primary("a");
    const b = await kit.standby("b", a);
    assertEquals(await a.instance.isCommitWaiting(LIMIT), false);

    // Require a standby that does not exist.
    await a.instance.files.render({ ...STANDALONE, synchronousStandbyNames: ABSENT_STANDBY });
    await a.instance.reload();
    await waitUntil("a commit waits", () => a.instance.isCommitWaiting(LIMIT));
    // The probe does not wait for standbys (R9).
    assertEquals((await a.instance.status.probe(LIMIT)).kind, "ok");
    const timeout = await assertRejects(() => a.instance.barrier({ timeoutMs: 200 }), InstanceError);
    assertEquals(timeout.code, "timeout");
    await waitUntil(
      "no commit waits any more",
      async () => (await a.instance.status.observe(LIMIT)).syncWaiters === 0,
    );

    // Require the real standby.
    await a.instance.files.render({ ...STANDALONE, synchronousStandbyNames: "ANY 1 (b)" });
    await a.instance.reload();
    const { lsn } = await a.instance.barrier(LIMIT);
    const status = await a.instance.status.observe(LIMIT);
    assert((status.replication[0]?.flushLsn ?? 0) >= lsn);
    assert(await isStreaming(b));
  }));

/** Starts a backend in an endless loop, which does not notice its postmaster's death. Returns its PID. */
async function busyBackend(kit: InstanceKit, server: TestInstance): Promise<number> {
  await server.instance.query("create role app login superuser");
  await server.instance.files.render(ACCEPTING_CLIENTS);
  await server.instance.reload();
  const sql = clientOf(server);
  kit.defer(() => sql.end({ timeout: 1 }));
  const rows = await sql<{ pid: number }[]>`select pg_backend_pid() as pid`;
  const endless = "do $$ begin loop perform 1; end loop; end $$";
  sql.unsafe(endless).catch(() => {});
  await waitUntil("the backend is busy", async () => {
    const result = await server.instance.query("select from pg_stat_activity where query = $1 and state = 'active'", [
      endless,
    ]);
    return result.length === 1;
  });
  return rows[0]?.pid ?? 0;
}

Deno.test("a restarted agent takes over the running postmaster", () =>
  withInstances(async (kit) => {
    const a = await kit.primary("a");
    const before = await a.instance.processes.postmaster();

    await a.instance.close();
    const { instance } = await kit.make("a", { listen: a.options.listen });

    assertEquals(await instance.processes.postmaster(), before);
    await instance.files.render(STANDALONE);
    assertEquals((await instance.status.probe(LIMIT)).kind, "ok");
    assertEquals((await instance.status.observe(LIMIT)).drift, []);

    await instance.stop("fast");
    assertEquals(await a.instance.processes.postmaster(), null);
  }));

Deno.test("ensureCheckpoint() forces a checkpoint after a promotion, and only then (T17)", () =>
  withInstances(async (kit) => {
    const a = await kit.primary("a");
    const { instance } = await kit.standby("b", a);
    await instance.promote(LIMIT);
    const lastCheckpoint = async (): Promise<{ timeline: number; redo: string }[]> =>
      await instance.query("select timeline_id as timeline, redo_lsn::text as redo from pg_control_checkpoint()");

    await instance.ensureCheckpoint(LIMIT);
    const afterPromotion = await lastCheckpoint();
    const { timeline } = await instance.status.observe(LIMIT);
    assertEquals(afterPromotion.map((checkpoint) => checkpoint.timeline), [timeline]);

    await instance.query("select txid_current()");
    await instance.ensureCheckpoint(LIMIT);
    assertEquals(await lastCheckpoint(), afterPromotion);
  }));

Deno.test("stop() kills a backend that has outlived its postmaster (R23)", () =>
  withInstances(async (kit) => {
    const a = await kit.primary("a", TRUST_APP);
    const backend = await busyBackend(kit, a);

    const postmaster = await a.instance.processes.postmaster();
    assert(postmaster !== null);
    Deno.kill(postmaster.pid, "SIGKILL");
    await waitUntil("only the backend is left", () => {
      const remaining = pidsIn(a.dataDir);
      return remaining.length === 1 && remaining[0] === backend;
    });

    const refused = await assertRejects(() => a.instance.start(), InstanceError);
    assertEquals(refused.code, "not_stopped");
    assertEquals((await a.instance.status.probe(LIMIT)).kind, "gone");

    await a.instance.stop("immediate");
    assertEquals(a.instance.processes.isOccupied(), false);
    await a.instance.start();
    assert((await a.instance.status.observe(LIMIT)).inRecovery);
  }));

Deno.test("probe() reports a frozen postmaster as hung, and stop() kills it (R9, R23)", () =>
  withInstances(async (kit) => {
    const a = await kit.primary("a");
    assertEquals((await a.instance.status.probe(LIMIT)).kind, "ok");

    const postmaster = await a.instance.processes.postmaster();
    assert(postmaster !== null);
    Deno.kill(postmaster.pid, "SIGSTOP");
    // A probe relies on the previous ping for a tenth of its timeout.
    await pause(systemClock(), 100);
    assertEquals((await a.instance.status.probe({ timeoutMs: 500 })).kind, "hung");

    await a.instance.stop("immediate");
    assertEquals(a.instance.processes.isOccupied(), false);
  }));

Deno.test("probe() does not throw if the server is down and postmaster.pid is unreadable (R9)", () =>
  withInstances(async (kit) => {
    const { instance, dataDir } = await kit.initialized("a");
    const pidFile = `${dataDir}/postmaster.pid`;
    await Deno.mkdir(pidFile);

    assertEquals((await instance.status.probe(LIMIT).finally(() => Deno.remove(pidFile))).kind, "gone");
  }));
