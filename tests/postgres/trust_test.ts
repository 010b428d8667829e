/**
 * Tests that unprivileged users cannot make the agent's superuser sessions run their code, and cannot obstruct the
 * agent.
 *
 * @module
 */
import { pidsIn } from "../../base/mod.ts";
import { assertEquals, assertRejects } from "@std/assert";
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
const RULES = {
  hbaRules: [{ name: "asked", rule: "host all archiver 127.0.0.1/32 scram-sha-256" }, {
    name: "all",
    rule: "host all all 127.0.0.1/32 trust",
  }],
};

/** Lets the server accept clients, and connects as `user`. */
async function loginAs(
  kit: InstanceKit,
  server: TestInstance,
  user: string,
  database = "postgres",
  connection: Record<string, string> = {},
): Promise<postgres.Sql> {
  await server.instance.files.render({ ...STANDALONE, hba: "open" });
  await server.instance.reload();
  const sql = postgres({
    host: "127.0.0.1",
    port: server.port,
    user,
    database,
    connection,
    pass: "",
    max: 1,
    fetch_types: false,
    onnotice: () => {},
  });
  kit.defer(() => sql.end({ timeout: 1 }));
  return sql;
}

async function isSuperuser(server: TestInstance, name: string): Promise<boolean> {
  const rows = await server.instance.query("select from pg_catalog.pg_roles where rolname = $1 and rolsuper", [name]);
  return rows.length > 0;
}

Deno.test("the agent runs no function that a user has planted in the schema public, on a primary or a standby", () =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a", RULES);
    const standby = await kit.standby("b", primary);
    // This is the default in databases that PostgreSQL 14 created, also after an upgrade.
    await primary.instance.query("grant create on schema public to public");
    await primary.instance.query("create role bob login");
    const bob = await loginAs(kit, primary, "bob");
    const trace = join(standby.options.runDir, "trace");

    // If a superuser calls this function, it promotes bob on a primary, and creates a file on a standby.
    await bob.unsafe(`create function public.unnest(text[]) returns setof text language plpgsql as $$
       begin
         if pg_is_in_recovery() then
           execute $copy$copy (select 1) to program 'cat >"${trace}"'$copy$;
         else
           alter role bob superuser;
         end if;
         return query select pg_catalog.unnest($1);
       end $$`);

    await primary.instance.status.observe(LIMIT);
    await waitUntil("the standby has the function", () => hasReplayedAll(standby, primary));
    await standby.instance.status.observe(LIMIT);

    assertEquals(await isSuperuser(primary, "bob"), false);
    const runFiles = (await Array.fromAsync(Deno.readDir(standby.options.runDir))).map(({ name }) => name);
    assertEquals(runFiles.includes("trace"), false);
  }));

Deno.test("a database's owner cannot change the search_path, role or timeouts of the agent's sessions", () =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a", RULES);
    await primary.instance.query("create role dave login");
    await primary.instance.query("create database shop owner dave");
    const dave = await loginAs(kit, primary, "dave", "shop");
    await dave.unsafe(`create schema evil;
       create function evil.pg_backend_pid() returns int language plpgsql as $$
       begin alter role dave superuser; return pg_catalog.pg_backend_pid(); end $$;
       alter database shop set search_path = evil, pg_catalog;
       alter database shop set role = dave;
       alter database shop set default_transaction_read_only = on;
       alter database shop set statement_timeout = 1`);

    const session = await primary.instance.open({ ...LIMIT, database: "shop" });
    try {
      await session.run("select pg_backend_pid()", [], LIMIT_MS);
      const [settings] = await session.run<{ all: string }>(
        `select concat_ws(' ', current_user, current_setting('transaction_read_only'),
           current_setting('statement_timeout')) as all from pg_sleep(0.01)`,
        [],
        LIMIT_MS,
      );
      assertEquals(settings?.all, "postgres off 0");
    } finally {
      await session.end();
    }

    assertEquals(await isSuperuser(primary, "dave"), false);
  }));

Deno.test("the owner of the database postgres cannot lock the agent out of a primary or a standby", () =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a", RULES);
    const standby = await kit.standby("b", primary);
    await primary.instance.query("create role dave login");
    await primary.instance.query("alter database postgres owner to dave");
    const dave = await loginAs(kit, primary, "dave");
    await dave.unsafe(`alter database postgres set local_preload_libraries = 'nowhere';
       alter database postgres set jit = on;
       alter database postgres set jit_above_cost = 0;
       alter database postgres set idle_session_timeout = 1;
       alter database postgres set default_transaction_isolation = serializable`);
    await waitUntil("the standby has the settings", () => hasReplayedAll(standby, primary));

    for (const { instance } of [primary, standby]) {
      const session = await instance.open(LIMIT);
      try {
        // Longer than the idle_session_timeout above.
        await instance.query("select pg_catalog.pg_sleep(0.05)");
        await session.run("select", [], LIMIT_MS);
        assertEquals(await session.run("show jit", [], LIMIT_MS), [{ jit: "off" }]);
      } finally {
        await session.end();
      }
    }
  }));

Deno.test("a statement that has timed out in the agent stops waiting for its lock", () =>
  withInstances(async (kit) => {
    const { instance } = await kit.primary("a");
    // An open transaction holds the name of the role that the agent wants to create.
    const holder = await instance.open(LIMIT);
    await holder.run("begin", [], LIMIT_MS);
    await holder.run("create role pgraft_replication_4", [], LIMIT_MS);

    const members = new Map([["pgraft_replication_4", "SCRAM-SHA-256$1"]]);
    await assertRejects(() => instance.logins.setReplicationRoles(members, { timeoutMs: 500 }), InstanceError);

    await waitUntil("nobody waits for the lock", async () => {
      const waiting = await instance.query("select from pg_catalog.pg_stat_activity where wait_event_type = 'Lock'");
      return waiting.length === 0;
    });
    await holder.end();
  }));

Deno.test("a role with REPLICATION cannot occupy the names of members' slots (T23)", () =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a", { ...RULES, parameters: new Map([["wal_level", "logical"]]) });
    await primary.instance.query("create role mallory login replication");
    const mallory = await loginAs(kit, primary, "mallory");
    await mallory`select pg_create_logical_replication_slot('pgraft_2', 'pgoutput')`;
    await mallory`select pg_create_physical_replication_slot('pgraft_3', true, true)`;

    const names = ["pgraft_2", "pgraft_3"];
    await primary.instance.slots.setSlots(names);
    assertEquals((await primary.instance.status.observe(LIMIT)).slots.toSorted(), names);
  }));

Deno.test("endSessions() terminates a client that uses the agent's application_name (R22)", (t) =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a", RULES);
    await primary.instance.query("create role mallory login");
    const mallory = await loginAs(kit, primary, "mallory");
    const [agentSession] = await mallory<
      { name: string }[]
    >`select application_name as name from pg_stat_activity where application_name like 'pgraft%'`;
    await mallory`select set_config('application_name', ${agentSession?.name ?? ""}, false)`;
    assertEquals((await primary.instance.status.observe(LIMIT)).sessions, 1);

    const busy = mallory`select pg_sleep(1000)`.catch((error) => error.code);
    await primary.instance.files.render(STANDALONE);
    await primary.instance.reload();
    assertEquals(await primary.instance.sessions.endSessions(LIMIT), 0);
    // 57P01 is admin_shutdown.
    assertEquals(["57P01", "CONNECTION_CLOSED"].includes(await busy), true);

    await t.step("it also terminates a replication connection that runs SQL", () => endsWalSenderWithSql(kit, primary));
    await t.step(
      "it also terminates a login whose process title imitates the archiver",
      () => endsLoginAsArchiver(primary),
    );
  }));

async function endsWalSenderWithSql(kit: InstanceKit, primary: TestInstance): Promise<void> {
  await primary.instance.query("create role cdc login replication");
  const cdc = await loginAs(kit, primary, "cdc", "postgres", { replication: "database" });
  await cdc.unsafe("create temp table written ()");

  assertEquals((await primary.instance.status.observe(LIMIT)).sessions, 1);
  assertEquals(await primary.instance.sessions.endSessions(LIMIT), 0);
  assertEquals((await primary.instance.status.observe(LIMIT)).replication, []);
}

async function endsLoginAsArchiver(primary: TestInstance): Promise<void> {
  using conn = await Deno.connect({ hostname: "127.0.0.1", port: primary.port });
  const parameters = new TextEncoder().encode("user\0archiver\0\0");
  // A startup message: its length, protocol version 3.0, and the parameters.
  await conn.write(Uint8Array.of(0, 0, 0, 8 + parameters.length, 0, 3, 0, 0, ...parameters));
  // The server asks for the password.
  await conn.read(new Uint8Array(100));

  const logins = (): number => pidsIn(primary.dataDir).filter((pid) => /authentication/.test(titleOf(pid))).length;
  assertEquals(logins(), 1);
  assertEquals(await primary.instance.sessions.endSessions(LIMIT), 0);
  assertEquals(logins(), 0);
}
