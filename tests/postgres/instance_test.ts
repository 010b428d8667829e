/**
 * Tests `Instance`, through which pgraft's agent controls one PostgreSQL server, with real servers.
 *
 * - `kit.make()` has no data yet, `kit.initialized()` is stopped, and `kit.primary()` runs on timeline 2.
 * - `files.render()` writes the configuration that pgraft owns. `STANDALONE` has no upstream, and rejects clients.
 * - `createFillerHistory(n)` writes placeholder history files, so that the next promotion chooses timeline n.
 * - A probe is the agent's health check. "Drift" lists the parameters that differ from the rendered configuration.
 *
 * `writeRow()` inserts an ID into a test table, and `readRows()` returns all of its IDs. The steps of a test share
 * its servers, and run in order. Numbers such as R25 and T37 are rules and traps in docs/internals/rules.md.
 *
 * @module
 */
import { listNames, pathExists, pause, pidsIn, present, systemClock } from "../../base/mod.ts";
import { assert, assertEquals, assertGreater, assertGreaterOrEqual, assertRejects } from "@std/assert";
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
import { type Instance, InstanceError, type ServerFileSettings } from "../../pg/instance/mod.ts";

const LIMIT = { timeoutMs: LIMIT_MS };
const ACCEPTING_CLIENTS: ServerFileSettings = { ...STANDALONE, hba: "open" };
/** Lets the role `app` log in without a password, while the server accepts clients. */
const TRUST_APP = { hbaRules: [{ name: "app", rule: "host all app 127.0.0.1/32 trust" }] };
/** The SQLSTATE of a terminated session. */
const ADMIN_SHUTDOWN = "57P01";

function statusOf({ instance }: TestInstance): ReturnType<Instance["status"]["observe"]> {
  return instance.status.observe(LIMIT);
}

async function reconfigure({ instance }: TestInstance, settings: ServerFileSettings): Promise<void> {
  await instance.files.render(settings);
  await instance.reload();
}

async function postmasterPidOf({ instance }: TestInstance): Promise<number> {
  return present(await instance.processes.postmaster(), "a postmaster").pid;
}

function connectAsApp(server: TestInstance): postgres.Sql {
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

Deno.test("an instance that begins without data", (t) =>
  withInstances(async (kit) => {
    const server = await kit.make("a");
    const { instance, dataDir } = server;
    const stateBefore = await instance.data.inspect();
    const { systemId } = await instance.bootstrap.initialize({});

    await t.step("initialize() fills the empty directory with a cleanly stopped database with checksums", async () => {
      const state = await instance.data.inspect();

      assertEquals(stateBefore, { kind: "empty" });
      assert(state.kind === "present");
      assertEquals(state.systemId, systemId);
      assertEquals(state.controlState, "shut down");
      assertEquals(state.timeline, 1);
      assert(state.hasChecksums);
    });

    await t.step("only the owner can access the data directory", async () => {
      const { mode } = await Deno.stat(dataDir);

      assertEquals((mode ?? 0) & 0o777, 0o700);
    });

    // R25: standby.signal is always there, so that an accidental start cannot give a second primary.
    await t.step("start() gives an idle standby with the rendered configuration", async () => {
      assert(await pathExists(join(dataDir, "standby.signal")));
      await instance.files.render(STANDALONE);

      await instance.start();

      const status = await statusOf(server);
      assertEquals(status.inRecovery, true);
      assertEquals(status.systemId, systemId);
      assertEquals(status.sessions, 0);
      assertEquals(status.drift, []);
    });

    await t.step("stop() leaves no process in the data directory", async () => {
      await instance.stop("fast");

      assertEquals(instance.processes.isOccupied(), false);
      assertEquals(await instance.processes.postmaster(), null);
    });
  }));

Deno.test("promote() after createFillerHistory(7)", (t) =>
  withInstances(async (kit) => {
    const server = await kit.initialized("a");
    const { instance, dataDir } = server;
    await instance.files.render(STANDALONE);
    await instance.start();

    await instance.wal.createFillerHistory(7);
    await instance.promote(LIMIT);

    // R17: each promotion has its own timeline number, above all earlier ones.
    await t.step("goes from timeline 1 straight to timeline 7", async () => {
      assertEquals((await statusOf(server)).timeline, 7);
      assertEquals((await instance.wal.history(7))?.parent, 1);
      // Timeline 6 has only a placeholder, which does not count as a history.
      assertEquals(await instance.wal.history(6), null);
    });

    await t.step("keeps standby.signal, so that a start outside pgraft gives a standby", async () => {
      assert(await pathExists(join(dataDir, "standby.signal")));
    });
  }));

// T37: PostgreSQL does not promote a standby while its replay is paused.
Deno.test("promote() replays all received WAL even if replay was paused", () =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a");
    const standby = await kit.standby("b", primary);
    await standby.instance.query("select pg_wal_replay_pause()");
    await waitUntil("replay is paused", async () => (await statusOf(standby)).replayPaused);
    await writeRow(primary, 1);
    const flushLsn = present((await statusOf(primary)).flushLsn, "a flush LSN");
    await waitUntil("the standby has received the row", async () => {
      const { receiveLsn } = await statusOf(standby);
      return receiveLsn !== null && receiveLsn >= flushLsn;
    });
    await primary.instance.stop("immediate");

    await standby.instance.promote(LIMIT);

    assertEquals(await readRows(standby), [1]);
  }));

// R14 and R17: WAL positions are compared across promotions, so a server must know the timeline of its WAL.
Deno.test("after a failover from timeline 2 to timeline 9", (t) =>
  withInstances(async (kit) => {
    const oldPrimary = await kit.primary("a");
    const newPrimary = await kit.standby("b", oldPrimary);
    const standby = await kit.standby("c", oldPrimary);
    await newPrimary.instance.slots.setSlots(["pgraft_c"]);
    await oldPrimary.instance.stop("fast");
    await newPrimary.instance.wal.createFillerHistory(9);
    await newPrimary.instance.promote(LIMIT);
    await reconfigure(standby, following(newPrimary, "c"));
    await writeRow(newPrimary, 1);
    await waitUntil("the standby has the row", () => hasReplayedAll(standby, newPrimary));

    await t.step("a crashed standby recovers on timeline 9 without an upstream", async () => {
      const lsnBefore = present((await statusOf(standby)).replayLsn, "a replay LSN");

      await standby.instance.stop("immediate");
      await standby.instance.files.render(STANDALONE);
      await standby.instance.start();

      const lsnAfter = present((await statusOf(standby)).replayLsn, "a replay LSN");
      assertGreaterOrEqual(lsnAfter, lsnBefore);
      assertEquals(await readRows(standby), [1]);
      assertEquals(await standby.instance.wal.timelineAt(lsnAfter), 9);
    });

    await t.step("timelineAt() on the old primary returns its own timeline at the fork", async () => {
      const { switchLsn } = present(await standby.instance.wal.history(9), "a history");

      assertEquals(await oldPrimary.instance.wal.timelineAt(switchLsn), 2);
    });

    await t.step("timelineAt() returns null beyond the end of WAL", async () => {
      const farLsn = 2 ** 50;

      assertEquals(await oldPrimary.instance.wal.timelineAt(farLsn), null);
    });

    await t.step("a promotion of the standby branches from timeline 9", async () => {
      // Any number above 9 would do.
      await standby.instance.wal.createFillerHistory(20);
      await standby.instance.promote(LIMIT);

      assertEquals((await standby.instance.wal.history(20))?.parent, 9);
    });
  }));

/** Polls a directory while `action` runs. Returns each history file as it was when it was first seen. */
async function watchHistoryFiles(walDir: string, action: () => Promise<void>): Promise<Map<string, Deno.FileInfo>> {
  const files = new Map<string, Deno.FileInfo>();
  const look = (): void => {
    for (const { name } of Deno.readDirSync(walDir)) {
      if (name.endsWith(".history") && !files.has(name)) files.set(name, Deno.statSync(join(walDir, name)));
    }
  };
  const timer = setInterval(look, 0);
  try {
    await action();
  } finally {
    clearInterval(timer);
  }
  look();
  return files;
}

Deno.test("createFillerHistory() writes atomically, since a server may read a history file at any time", () =>
  withInstances(async (kit) => {
    const { instance, dataDir } = await kit.initialized("a");
    const walDir = join(dataDir, "pg_wal");

    const files = await watchHistoryFiles(walDir, () => instance.wal.createFillerHistory(200));

    // Timelines 2 to 199.
    assertEquals(files.size, 198);
    for (const [name, { uid, size }] of files) {
      assertEquals(uid, Deno.uid(), name);
      assertGreater(size, 0, name);
    }
    const temporaryFiles = (await listNames(walDir)).filter((name) => name.endsWith(".pgraft-new"));
    assertEquals(temporaryFiles, []);
  }));

Deno.test("a cloned standby streams from its source", () =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a");
    await writeRow(primary, 1);

    // The kit clones the primary, and starts the copy.
    const standby = await kit.standby("b", primary);
    await waitUntil("the standby has the row", () => hasReplayedAll(standby, primary));

    assertEquals(await readRows(standby), [1]);
    const { replication } = await statusOf(primary);
    assertEquals(replication.map(({ name, state }) => ({ name, state })), [{ name: "b", state: "streaming" }]);
    // The kit has promoted the primary once, from timeline 1 to 2.
    assertEquals((await statusOf(standby)).receiver?.receivedTli, 2);
  }));

// R12 and R13: in a failover, a standby stops receiving before it reports where its WAL ends.
Deno.test("a reload changes a standby's upstream", (t) =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a");
    const standby = await kit.standby("b", primary);

    await t.step("without an upstream, the standby stops its walreceiver", async () => {
      await reconfigure(standby, STANDALONE);

      await waitUntil("the walreceiver has exited, and recovery waits for WAL", async () => {
        const { receiver, startupWaits } = await statusOf(standby);
        return receiver === null && startupWaits;
      });
    });

    await t.step("with an upstream, it streams again", async () => {
      await reconfigure(standby, following(primary, "b"));

      await waitUntil("the standby streams", () => isStreaming(standby));
    });
  }));

async function logInAsApp(server: TestInstance): Promise<void> {
  const sql = connectAsApp(server);
  try {
    await sql`select 1`;
  } finally {
    await sql.end({ timeout: 1 });
  }
}

// R22: closed means that pg_hba admits only pgraft and replication, and that all other sessions are terminated. The
// kit's servers start closed.
Deno.test("a server that is closed to clients", (t) =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a", TRUST_APP);
    await primary.instance.query("create role app login");

    await t.step("rejects a client that the user's rules admit", async () => {
      await assertRejects(() => logInAsApp(primary), Error, "pg_hba");
    });

    await t.step("accepts replication", async () => {
      const standby = await kit.standby("b", primary);

      assert(await isStreaming(standby));
    });

    await t.step("accepts the client once it is opened", async () => {
      await reconfigure(primary, ACCEPTING_CLIENTS);

      await logInAsApp(primary);
    });

    await t.step("rejects the client once it is closed again", async () => {
      await reconfigure(primary, STANDALONE);

      await assertRejects(() => logInAsApp(primary), Error, "pg_hba");
    });
  }));

// endSessions() returns how many clients remain.
Deno.test("endSessions() terminates clients, but not walsenders", () =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a", TRUST_APP);
    await primary.instance.query("create role app login");
    await reconfigure(primary, ACCEPTING_CLIENTS);
    await kit.standby("b", primary);
    const sql = connectAsApp(primary);
    kit.defer(() => sql.end({ timeout: 1 }));
    await sql`select 1`;
    const errorCode = sql`select pg_sleep(1000)`.catch((error) => error.code);
    await waitUntil("the client is seen", async () => (await statusOf(primary)).sessions === 1);
    await reconfigure(primary, STANDALONE);

    const remaining = await primary.instance.sessions.endSessions(LIMIT);

    assertEquals(remaining, 0);
    // The driver reports either the server's last error or the closed socket, whichever it sees first.
    assert([ADMIN_SHUTDOWN, "CONNECTION_CLOSED"].includes(await errorCode));
    const status = await statusOf(primary);
    assertEquals(status.sessions, 0);
    assertEquals(status.replication.length, 1);
  }));

/** Counts the server's processes that pg_stat_activity does not list, apart from the postmaster. */
async function countUnauthenticated({ instance, dataDir }: TestInstance): Promise<number> {
  const listed = await instance.query<{ pid: number }>("select pid from pg_stat_activity");
  return pidsIn(dataDir).length - listed.length - 1;
}

Deno.test("endSessions() terminates a client that has not authenticated yet", () =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a", TRUST_APP);
    await reconfigure(primary, ACCEPTING_CLIENTS);
    const connection = await Deno.connect({ hostname: "127.0.0.1", port: primary.port });
    kit.defer(() => connection.close());
    await waitUntil("the server has a process for it", async () => await countUnauthenticated(primary) === 1);
    await reconfigure(primary, STANDALONE);

    const remaining = await primary.instance.sessions.endSessions(LIMIT);

    assertEquals(remaining, 0);
    assertEquals(await countUnauthenticated(primary), 0);
  }));

// barrier() commits a transaction, and returns its LSN once the synchronous standbys have confirmed it.
// A primary opens only after that (R20), and commits ignore a new list of standbys for a moment (T8).
Deno.test("synchronous replication", (t) =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a");
    const standby = await kit.standby("b", primary);
    const { instance } = primary;

    await t.step("isCommitWaiting() is false if no standby is required", async () => {
      assertEquals(await instance.isCommitWaiting(LIMIT), false);
    });

    await t.step("isCommitWaiting() becomes true if an absent standby is required", async () => {
      await reconfigure(primary, { ...STANDALONE, synchronousStandbyNames: ABSENT_STANDBY });

      await waitUntil("a commit waits", () => instance.isCommitWaiting(LIMIT));
    });

    // R9: otherwise a dead standby would depose a healthy primary.
    await t.step("probe() does not wait for the absent standby", async () => {
      assertEquals((await instance.status.probe(LIMIT)).kind, "ok");
    });

    await t.step("barrier() times out on the absent standby, leaving no commit waiting", async () => {
      // The commit would wait forever, so any short timeout will do.
      const error = await assertRejects(() => instance.barrier({ timeoutMs: 200 }), InstanceError);

      assertEquals(error.code, "timeout");
      await waitUntil("no commit waits any more", async () => (await statusOf(primary)).syncWaiters === 0);
    });

    await t.step("barrier() returns once a streaming standby has flushed its commit", async () => {
      await reconfigure(primary, { ...STANDALONE, synchronousStandbyNames: "ANY 1 (b)" });

      const { lsn } = await instance.barrier(LIMIT);

      const [walSender] = (await statusOf(primary)).replication;
      assertGreaterOrEqual(walSender?.flushLsn ?? 0, lsn);
      assert(await isStreaming(standby));
    });
  }));

Deno.test("a restarted agent takes over the running postmaster", (t) =>
  withInstances(async (kit) => {
    const former = await kit.primary("a");
    const postmaster = await former.instance.processes.postmaster();
    await former.instance.close();
    const { instance } = await kit.make("a", { listen: former.options.listen });

    await t.step("it finds the same postmaster", async () => {
      assertEquals(await instance.processes.postmaster(), postmaster);
    });

    await t.step("it sees a healthy server without drift", async () => {
      await instance.files.render(STANDALONE);

      assertEquals((await instance.status.probe(LIMIT)).kind, "ok");
      assertEquals((await instance.status.observe(LIMIT)).drift, []);
    });

    await t.step("it can stop the server", async () => {
      await instance.stop("fast");

      assertEquals(await former.instance.processes.postmaster(), null);
    });
  }));

async function lastCheckpointOf({ instance }: TestInstance): Promise<{ timeline: number; redo: string }> {
  const [row] = await instance.query<{ timeline: number; redo: string }>(
    "select timeline_id as timeline, redo_lsn::text as redo from pg_control_checkpoint()",
  );
  return present(row, "a row");
}

// T17: until the first checkpoint after a promotion, pg_rewind may wrongly find nothing to do.
Deno.test("ensureCheckpoint()", (t) =>
  withInstances(async (kit) => {
    const server = await kit.standby("b", await kit.primary("a"));

    await t.step("forces a checkpoint on the new timeline after a promotion", async () => {
      await server.instance.promote(LIMIT);

      await server.instance.ensureCheckpoint(LIMIT);

      const checkpoint = await lastCheckpointOf(server);
      assertEquals(checkpoint.timeline, (await statusOf(server)).timeline);
    });

    await t.step("forces no second one, even after more WAL", async () => {
      const checkpoint = await lastCheckpointOf(server);
      await server.instance.query("select txid_current()");

      await server.instance.ensureCheckpoint(LIMIT);

      assertEquals(await lastCheckpointOf(server), checkpoint);
    });
  }));

/** Starts a backend in an endless loop, which does not notice its postmaster's death. Returns its PID. */
async function startBusyBackend(kit: InstanceKit, server: TestInstance): Promise<number> {
  await server.instance.query("create role app login superuser");
  await reconfigure(server, ACCEPTING_CLIENTS);
  const sql = connectAsApp(server);
  kit.defer(() => sql.end({ timeout: 1 }));
  const [backend] = await sql<{ pid: number }[]>`select pg_backend_pid() as pid`;

  const endless = "do $$ begin loop perform 1; end loop; end $$";
  sql.unsafe(endless).catch(() => {});
  const findActive = "select from pg_stat_activity where query = $1 and state = 'active'";
  await waitUntil("the backend is busy", async () => (await server.instance.query(findActive, [endless])).length === 1);
  return present(backend, "a row").pid;
}

// R23: a server counts as stopped only once none of its processes works in the data directory.
Deno.test("if a backend has outlived its postmaster", (t) =>
  withInstances(async (kit) => {
    const server = await kit.primary("a", TRUST_APP);
    const { instance } = server;
    const backendPid = await startBusyBackend(kit, server);
    Deno.kill(await postmasterPidOf(server), "SIGKILL");
    await waitUntil("only the backend is left", () => {
      const remaining = pidsIn(server.dataDir);
      return remaining.length === 1 && remaining[0] === backendPid;
    });

    await t.step("start() is refused", async () => {
      const error = await assertRejects(() => instance.start(), InstanceError);

      assertEquals(error.code, "not_stopped");
    });

    await t.step("probe() reports the server as gone", async () => {
      assertEquals((await instance.status.probe(LIMIT)).kind, "gone");
    });

    await t.step("stop() kills the backend", async () => {
      await instance.stop("immediate");

      assertEquals(instance.processes.isOccupied(), false);
    });

    await t.step("start() then gives a standby", async () => {
      await instance.start();

      assert((await statusOf(server)).inRecovery);
    });
  }));

Deno.test("if the postmaster freezes", (t) =>
  withInstances(async (kit) => {
    const server = await kit.primary("a");
    const { instance } = server;

    await t.step("probe() changes from ok to hung", async () => {
      assertEquals((await instance.status.probe(LIMIT)).kind, "ok");

      Deno.kill(await postmasterPidOf(server), "SIGSTOP");
      // A probe relies on the previous ping for a tenth of its timeout: 50 ms for the next one. Wait longer than that.
      await pause(systemClock(), 100);

      assertEquals((await instance.status.probe({ timeoutMs: 500 })).kind, "hung");
    });

    await t.step("stop() kills it", async () => {
      await instance.stop("immediate");

      assertEquals(instance.processes.isOccupied(), false);
    });
  }));

Deno.test("probe() reports a stopped server as gone even if postmaster.pid is unreadable", () =>
  withInstances(async (kit) => {
    const { instance, dataDir } = await kit.initialized("a");
    // A directory cannot be read as a file. It must be gone again before the kit stops the server.
    const pidFile = `${dataDir}/postmaster.pid`;
    await Deno.mkdir(pidFile);

    const result = await instance.status.probe(LIMIT).finally(() => Deno.remove(pidFile));

    assertEquals(result.kind, "gone");
  }));
