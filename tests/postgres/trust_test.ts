/**
 * The agent is the part of pgraft that manages a server, through superuser sessions. These tests check that
 * unprivileged users can neither make those sessions run their code, nor obstruct them. `status.observe()` runs the
 * agent's regular queries.
 *
 * @module
 */
import { pathExists, pidsIn, present } from "../../base/mod.ts";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { join } from "node:path";
import postgres from "postgres";
import {
  hasReplayedAll,
  type InstanceKit,
  LIMIT_MS,
  STANDALONE,
  type TestInstance,
  waitUntil,
  withInstances,
} from "../kits/pg/instance/instance_kit.ts";
import { InstanceError } from "../../pg/instance/host/errors.ts";
import { titleOf } from "../../pg/instance/host/processes.ts";

const LIMIT = { timeoutMs: LIMIT_MS };
/** The SQLSTATE of a terminated session. */
const ADMIN_SHUTDOWN = "57P01";
/** Everyone logs in without a password, except for the role `archiver`. */
const RULES = {
  hbaRules: [
    { name: "asked", rule: "host all archiver 127.0.0.1/32 scram-sha-256" },
    { name: "all", rule: "host all all 127.0.0.1/32 trust" },
  ],
};

/** Lets the server accept clients, and connects as `user`. */
async function loginAs(
  kit: InstanceKit,
  server: TestInstance,
  user: string,
  options: { database?: string; connection?: Record<string, string> } = {},
): Promise<postgres.Sql> {
  await server.instance.files.render({ ...STANDALONE, hba: "open" });
  await server.instance.reload();
  const sql = postgres({
    host: "127.0.0.1",
    port: server.port,
    user,
    database: "postgres",
    pass: "",
    max: 1,
    fetch_types: false,
    onnotice: () => {},
    ...options,
  });
  kit.defer(() => sql.end({ timeout: 1 }));
  return sql;
}

async function isSuperuser(server: TestInstance, name: string): Promise<boolean> {
  const rows = await server.instance.query("select from pg_catalog.pg_roles where rolname = $1 and rolsuper", [name]);
  return rows.length > 0;
}

Deno.test("the agent runs no function that a user has planted in the schema public", (t) =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a", RULES);
    const standby = await kit.standby("b", primary);
    // This is the default in databases that PostgreSQL 14 created, also after an upgrade.
    await primary.instance.query("grant create on schema public to public");
    await primary.instance.query("create role bob login");
    const bob = await loginAs(kit, primary, "bob");
    const traceFile = join(standby.options.runDir, "trace");
    // For an array of text, this function is a better match than PostgreSQL's own unnest(anyarray).
    // If a superuser calls it, it promotes bob on a primary, and creates a file on a standby.
    await bob.unsafe(`create function public.unnest(text[]) returns setof text language plpgsql as $$
       begin
         if pg_is_in_recovery() then
           execute $copy$copy (select 1) to program 'cat >"${traceFile}"'$copy$;
         else
           alter role bob superuser;
         end if;
         return query select pg_catalog.unnest($1);
       end $$`);

    await t.step("on a primary", async () => {
      await primary.instance.status.observe(LIMIT);

      assertEquals(await isSuperuser(primary, "bob"), false);
    });

    await t.step("on a standby", async () => {
      await waitUntil("the standby has the function", () => hasReplayedAll(standby, primary));

      await standby.instance.status.observe(LIMIT);

      assertEquals(await pathExists(traceFile), false);
    });
  }));

Deno.test("the agent's session ignores the defaults that a database's owner has set", (t) =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a", RULES);
    await primary.instance.query("create role dave login");
    await primary.instance.query("create database shop owner dave");
    const dave = await loginAs(kit, primary, "dave", { database: "shop" });
    await dave.unsafe(`create schema evil;
       create function evil.pg_backend_pid() returns int language plpgsql as $$
       begin alter role dave superuser; return pg_catalog.pg_backend_pid(); end $$;
       alter database shop set search_path = evil, pg_catalog;
       alter database shop set role = dave;
       alter database shop set default_transaction_read_only = on;
       alter database shop set statement_timeout = 1`);

    const session = await primary.instance.open({ ...LIMIT, database: "shop" });
    kit.defer(() => session.end());
    const query = (sql: string) => session.run(sql, [], LIMIT_MS);

    await t.step("search_path", async () => {
      await query("select pg_backend_pid()");

      assertEquals(await isSuperuser(primary, "dave"), false);
    });

    await t.step("role", async () => {
      assertEquals(await query("select current_user"), [{ current_user: "postgres" }]);
    });

    await t.step("default_transaction_read_only", async () => {
      assertEquals(await query("show transaction_read_only"), [{ transaction_read_only: "off" }]);
    });

    await t.step("statement_timeout", async () => {
      // The sleep of 10 ms exceeds dave's timeout of 1 ms.
      const rows = await query("select current_setting('statement_timeout') as timeout from pg_sleep(0.01)");

      assertEquals(rows, [{ timeout: "0" }]);
    });
  }));

/** Asserts that the agent can log in, stay idle for 50 ms, and then run a query without JIT. */
async function assertAgentWorks(kit: InstanceKit, { instance }: TestInstance): Promise<void> {
  const session = await instance.open(LIMIT);
  kit.defer(() => session.end());
  await instance.query("select pg_catalog.pg_sleep(0.05)");
  await session.run("select", [], LIMIT_MS);
  assertEquals(await session.run("show jit", [], LIMIT_MS), [{ jit: "off" }]);
}

Deno.test("the owner of the database postgres cannot lock the agent out", (t) =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a", RULES);
    const standby = await kit.standby("b", primary);
    await primary.instance.query("create role dave login");
    await primary.instance.query("alter database postgres owner to dave");
    const dave = await loginAs(kit, primary, "dave");

    // These would fail a login, slow each query, end a session after 1 ms, and fail each query on a standby.
    await dave.unsafe(`alter database postgres set local_preload_libraries = 'nowhere';
       alter database postgres set jit = on;
       alter database postgres set jit_above_cost = 0;
       alter database postgres set idle_session_timeout = 1;
       alter database postgres set default_transaction_isolation = serializable`);
    await waitUntil("the standby has the settings", () => hasReplayedAll(standby, primary));

    await t.step("of a primary", () => assertAgentWorks(kit, primary));
    await t.step("of a standby", () => assertAgentWorks(kit, standby));
  }));

Deno.test("a statement that has timed out in the agent stops waiting for its lock", () =>
  withInstances(async (kit) => {
    const { instance } = await kit.primary("a");
    // An open transaction holds the name of the role that the agent wants to create.
    const holder = await instance.open(LIMIT);
    kit.defer(() => holder.end());
    await holder.run("begin", [], LIMIT_MS);
    await holder.run("create role pgraft_replication_4", [], LIMIT_MS);
    // The verifier is a dummy, and the timeout is arbitrary, since the lock is never released.
    const verifiersByRole = new Map([["pgraft_replication_4", "SCRAM-SHA-256$1"]]);

    await assertRejects(() => instance.logins.setReplicationRoles(verifiersByRole, { timeoutMs: 500 }), InstanceError);

    await waitUntil("nobody waits for the lock", async () => {
      const waiting = await instance.query("select from pg_catalog.pg_stat_activity where wait_event_type = 'Lock'");
      return waiting.length === 0;
    });
  }));

// A standby needs its slot to stream without delay (trap T23 in docs/internals/rules.md).
Deno.test("setSlots() takes its slots' names back from a user's logical or temporary slot", () =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a", { ...RULES, parameters: new Map([["wal_level", "logical"]]) });
    await primary.instance.query("create role mallory login replication");
    const mallory = await loginAs(kit, primary, "mallory");
    await mallory`select pg_create_logical_replication_slot('pgraft_2', 'pgoutput')`;
    await mallory`select pg_create_physical_replication_slot(
      'pgraft_3', immediately_reserve => true, temporary => true)`;

    await primary.instance.slots.setSlots(["pgraft_2", "pgraft_3"]);

    const { slots } = await primary.instance.status.observe(LIMIT);
    // The status lists only permanent physical slots, so these are not mallory's.
    assertEquals(slots.toSorted(), ["pgraft_2", "pgraft_3"]);
  }));

/** Gives a session the application_name of the agent's sessions. */
async function imitateAgent(sql: postgres.Sql): Promise<void> {
  const [agent] = await sql`select application_name from pg_stat_activity where application_name like 'pgraft%'`;
  await sql`select set_config('application_name', ${present(agent, "a session").application_name}, false)`;
}

/** Sends a startup message for the role `archiver`, and leaves the request for a password unanswered. */
async function beginLoginAsArchiver({ port }: TestInstance): Promise<Deno.TcpConn> {
  const conn = await Deno.connect({ hostname: "127.0.0.1", port });
  const parameters = new TextEncoder().encode("user\0archiver\0\0");
  // The length counts its own four bytes, and the four of the version.
  const length = [0, 0, 0, 8 + parameters.length];
  const protocolVersion3 = [0, 3, 0, 0];
  await conn.write(Uint8Array.of(...length, ...protocolVersion3, ...parameters));
  await conn.read(new Uint8Array(100));
  return conn;
}

function countPendingLogins({ dataDir }: TestInstance): number {
  return pidsIn(dataDir).filter((pid) => titleOf(pid).includes("authentication")).length;
}

// endSessions() spares the agent, standbys and PostgreSQL's own processes. It returns how many clients remain. A
// server counts as closed to clients only once that is 0 (rule R22 in docs/internals/rules.md).
Deno.test("endSessions() terminates a client in disguise", (t) =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a", RULES);
    const { instance } = primary;

    await t.step("one that uses the agent's application_name", async () => {
      await instance.query("create role mallory login");
      const mallory = await loginAs(kit, primary, "mallory");
      await imitateAgent(mallory);
      assertEquals((await instance.status.observe(LIMIT)).sessions, 1);
      const errorCode = mallory`select pg_sleep(1000)`.catch((error) => error.code);
      // Close the server to clients again.
      await instance.files.render(STANDALONE);
      await instance.reload();

      const remaining = await instance.sessions.endSessions(LIMIT);

      assertEquals(remaining, 0);
      // The driver reports either the server's last error or the closed socket, whichever it sees first.
      assert([ADMIN_SHUTDOWN, "CONNECTION_CLOSED"].includes(await errorCode));
    });

    await t.step("a replication connection that runs SQL", async () => {
      await instance.query("create role cdc login replication");
      const cdc = await loginAs(kit, primary, "cdc", { connection: { replication: "database" } });
      await cdc.unsafe("create temp table written ()");
      assertEquals((await instance.status.observe(LIMIT)).sessions, 1);

      const remaining = await instance.sessions.endSessions(LIMIT);

      assertEquals(remaining, 0);
      assertEquals((await instance.status.observe(LIMIT)).replication, []);
    });

    await t.step("a login whose process title looks like the archiver's", async () => {
      using _conn = await beginLoginAsArchiver(primary);
      assertEquals(countPendingLogins(primary), 1);

      const remaining = await instance.sessions.endSessions(LIMIT);

      assertEquals(remaining, 0);
      assertEquals(countPendingLogins(primary), 0);
    });
  }));
