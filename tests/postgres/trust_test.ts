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
  untilInstance,
  withKit,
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

/** A session of somebody who may log in, and nothing else. */
async function loginAs(
  kit: InstanceKit,
  made: TestInstance,
  user: string,
  database = "postgres",
  connection: Record<string, string> = {},
): Promise<postgres.Sql> {
  await made.instance.files.render({ ...STANDALONE, hba: "open" });
  await made.instance.reload();
  const sql = postgres({
    host: "127.0.0.1",
    port: made.port,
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

async function isSuperuser(made: TestInstance, name: string): Promise<boolean> {
  const rows = await made.instance.query("select from pg_catalog.pg_roles where rolname = $1 and rolsuper", [name]);
  return rows.length > 0;
}

Deno.test("no session of the agent runs a function that others made in public, on no node", () =>
  withKit(async (kit) => {
    const a = await kit.primary("a", RULES);
    const b = await kit.standby("b", a);
    // As public is in databases that PostgreSQL 14 made, and in what became of them.
    await a.instance.query("grant create on schema public to public");
    await a.instance.query("create role bob login");
    const bob = await loginAs(kit, a, "bob");
    const trace = join(b.options.runDir, "trace");
    await bob.unsafe(`create function public.unnest(text[]) returns setof text language plpgsql as $$
       begin
         if pg_is_in_recovery() then
           execute $copy$copy (select 1) to program 'cat >"${trace}"'$copy$;
         else
           alter role bob superuser;
         end if;
         return query select pg_catalog.unnest($1);
       end $$`);
    await a.instance.status.observe(LIMIT);
    await untilInstance("the standby has the function", () => hasReplayedAll(b, a));
    await b.instance.status.observe(LIMIT);
    assertEquals(await isSuperuser(a, "bob"), false);
    const left = (await Array.fromAsync(Deno.readDir(b.options.runDir))).map(({ name }) => name);
    assertEquals(left.includes("trace"), false);
  }));

Deno.test("the owner of a database does not set where the agent's sessions in it look for functions", () =>
  withKit(async (kit) => {
    const a = await kit.primary("a", RULES);
    await a.instance.query("create role dave login");
    await a.instance.query("create database shop owner dave");
    const dave = await loginAs(kit, a, "dave", "shop");
    await dave.unsafe(`create schema evil;
       create function evil.pg_backend_pid() returns int language plpgsql as $$
       begin alter role dave superuser; return pg_catalog.pg_backend_pid(); end $$;
       alter database shop set search_path = evil, pg_catalog;
       alter database shop set role = dave;
       alter database shop set default_transaction_read_only = on;
       alter database shop set statement_timeout = 1`);
    const session = await a.instance.open({ ...LIMIT, database: "shop" });
    try {
      await session.run("select pg_backend_pid()", [], LIMIT_MS);
      const [seen] = await session.run<{ all: string }>(
        `select concat_ws(' ', current_user, current_setting('transaction_read_only'),
           current_setting('statement_timeout')) as all from pg_sleep(0.01)`,
        [],
        LIMIT_MS,
      );
      assertEquals(seen?.all, "postgres off 0");
    } finally {
      await session.end();
    }
    assertEquals(await isSuperuser(a, "dave"), false);
  }));

Deno.test("the owner of the database postgres does not keep the agent out, on no node", () =>
  withKit(async (kit) => {
    const a = await kit.primary("a", RULES);
    const b = await kit.standby("b", a);
    await a.instance.query("create role dave login");
    await a.instance.query("alter database postgres owner to dave");
    const dave = await loginAs(kit, a, "dave");
    await dave.unsafe(`alter database postgres set local_preload_libraries = 'nowhere';
       alter database postgres set jit = on;
       alter database postgres set jit_above_cost = 0;
       alter database postgres set idle_session_timeout = 1;
       alter database postgres set default_transaction_isolation = serializable`);
    await untilInstance("the standby has the settings", () => hasReplayedAll(b, a));
    for (const { instance } of [a, b]) {
      const session = await instance.open(LIMIT);
      try {
        // Longer than a session that is idle would live.
        await instance.query("select pg_catalog.pg_sleep(0.05)");
        await session.run("select", [], LIMIT_MS);
        assertEquals(await session.run("show jit", [], LIMIT_MS), [{ jit: "off" }]);
      } finally {
        await session.end();
      }
    }
  }));

Deno.test("a statement that the agent gave up does not wait on for a lock of others", () =>
  withKit(async (kit) => {
    const { instance } = await kit.primary("a");
    const holder = await instance.open(LIMIT);
    await holder.run("begin", [], LIMIT_MS);
    await holder.run("create role pgraft_replication_4", [], LIMIT_MS);
    const members = new Map([["pgraft_replication_4", "SCRAM-SHA-256$1"]]);
    await assertRejects(() => instance.logins.setReplicationRoles(members, { timeoutMs: 500 }), InstanceError);
    await untilInstance("nobody waits for the lock", async () => {
      const waiting = await instance.query("select from pg_catalog.pg_stat_activity where wait_event_type = 'Lock'");
      return waiting.length === 0;
    });
    await holder.end();
  }));

Deno.test("a role with REPLICATION does not take the names of members' slots (T23)", () =>
  withKit(async (kit) => {
    const a = await kit.primary("a", { ...RULES, parameters: new Map([["wal_level", "logical"]]) });
    await a.instance.query("create role mallory login replication");
    const mallory = await loginAs(kit, a, "mallory");
    await mallory`select pg_create_logical_replication_slot('pgraft_2', 'pgoutput')`;
    await mallory`select pg_create_physical_replication_slot('pgraft_3', true, true)`;
    const names = ["pgraft_2", "pgraft_3"];
    await a.instance.slots.setSlots(names);
    assertEquals((await a.instance.status.observe(LIMIT)).slots.toSorted(), names);
  }));

Deno.test("endSessions() ends a client that calls itself as the agent's sessions do (R22)", (t) =>
  withKit(async (kit) => {
    const a = await kit.primary("a", RULES);
    await a.instance.query("create role mallory login");
    const mallory = await loginAs(kit, a, "mallory");
    const [own] = await mallory<
      { name: string }[]
    >`select application_name as name from pg_stat_activity where application_name like 'pgraft%'`;
    await mallory`select set_config('application_name', ${own?.name ?? ""}, false)`;
    assertEquals((await a.instance.status.observe(LIMIT)).sessions, 1);
    const busy = mallory`select pg_sleep(1000)`.catch((error) => error.code);
    await a.instance.files.render(STANDALONE);
    await a.instance.reload();
    assertEquals(await a.instance.sessions.endSessions(LIMIT), 0);
    assertEquals(["57P01", "CONNECTION_CLOSED"].includes(await busy), true);
    await t.step("and one that runs SQL in a replication connection", () => endsWalSenderWithSql(kit, a));
    await t.step("and a login whose process has a helper's title", () => endsLoginAsArchiver(a));
  }));

async function endsWalSenderWithSql(kit: InstanceKit, a: TestInstance): Promise<void> {
  await a.instance.query("create role cdc login replication");
  const cdc = await loginAs(kit, a, "cdc", "postgres", { replication: "database" });
  await cdc.unsafe("create temp table written ()");
  assertEquals((await a.instance.status.observe(LIMIT)).sessions, 1);
  assertEquals(await a.instance.sessions.endSessions(LIMIT), 0);
  assertEquals((await a.instance.status.observe(LIMIT)).replication, []);
}

async function endsLoginAsArchiver(a: TestInstance): Promise<void> {
  using conn = await Deno.connect({ hostname: "127.0.0.1", port: a.port });
  const words = new TextEncoder().encode("user\0archiver\0\0");
  await conn.write(Uint8Array.of(0, 0, 0, 8 + words.length, 0, 3, 0, 0, ...words));
  // The server asks for the password.
  await conn.read(new Uint8Array(100));
  const logins = (): number => pidsIn(a.dataDir).filter((pid) => /authentication/.test(titleOf(pid))).length;
  assertEquals(logins(), 1);
  assertEquals(await a.instance.sessions.endSessions(LIMIT), 0);
  assertEquals(logins(), 0);
}
