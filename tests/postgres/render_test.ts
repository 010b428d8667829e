/**
 * Tests the configuration that pgraft owns, with real servers. `files.render()` writes it, and returns whether a file
 * has changed. `STANDALONE` has no upstream, and rejects clients. "Drift" lists the owned parameters whose running
 * value differs from the rendered one. The steps of a test share its servers, and run in order.
 *
 * Rules in docs/internals/rules.md:
 * - R24: a crashed primary must not restart by itself, so restart_after_crash is off.
 * - R25: any start outside pgraft gives a standby that is closed to clients.
 * - R27: pgraft reverts changes to the parameters that it owns, such as primary_conninfo and fsync.
 *
 * @module
 */
import { assert, assertEquals, assertNotEquals, assertNotMatch } from "@std/assert";
import { join } from "node:path";
import { pathExists } from "../../base/mod.ts";
import {
  ABSENT_STANDBY,
  allProcessTitles,
  type InstanceKit,
  LIMIT_MS,
  LOGIN,
  PASSWORD,
  PROGRAMS,
  ROLES,
  STANDALONE,
  type TestInstance,
  waitUntil,
  withInstances,
} from "../kits/pg/instance/instance_kit.ts";
import { createScramVerifier } from "../../pg/protocol/mod.ts";
import { NO_CONTENT } from "../../pg/instance/initial_content.ts";

const LIMIT = { timeoutMs: LIMIT_MS };
const WITH_SYNC_STANDBY = { ...STANDALONE, synchronousStandbyNames: ABSENT_STANDBY };

async function settingOf({ instance }: TestInstance, name: string): Promise<string | undefined> {
  const [row] = await instance.query<{ value: string }>("select current_setting($1) as value", [name]);
  return row?.value;
}

Deno.test("render() and ALTER SYSTEM", (t) =>
  withInstances(async (kit) => {
    const server = await kit.primary("a");
    const { instance } = server;
    await instance.query("alter system set work_mem = '7MB'");

    await t.step("newly rendered settings apply without drift", async () => {
      const hasChanged = await instance.files.render(WITH_SYNC_STANDBY);
      await instance.reload();

      assert(hasChanged);
      assertEquals((await instance.status.observe(LIMIT)).drift, []);
    });

    await t.step("ALTER SYSTEM of an owned parameter shows as drift", async () => {
      await instance.query("alter system set synchronous_standby_names = '*'");
      await instance.query("alter system set primary_conninfo = 'host=nowhere'");
      await instance.reload();

      const { drift } = await instance.status.observe(LIMIT);
      assertEquals(drift.map(({ name, actual }) => ({ name, actual })), [
        { name: "primary_conninfo", actual: "host=nowhere" },
        { name: "synchronous_standby_names", actual: "*" },
      ]);
    });

    await t.step("render() reverts the owned parameters", async () => {
      const hasChanged = await instance.files.render(WITH_SYNC_STANDBY);
      await instance.reload();

      assert(hasChanged);
      const { drift, settings } = await instance.status.observe(LIMIT);
      assertEquals(drift, []);
      assertEquals(settings.get("synchronous_standby_names"), ABSENT_STANDBY);
    });

    await t.step("render() has kept ALTER SYSTEM of another parameter", async () => {
      assertEquals(await settingOf(server, "work_mem"), "7MB");
    });

    await t.step("render() changes nothing if the files are current", async () => {
      assertEquals(await instance.files.render(WITH_SYNC_STANDBY), false);
    });
  }));

Deno.test("ALTER SYSTEM cannot override the parameters on the server's command line", () =>
  withInstances(async (kit) => {
    const server = await kit.primary("a");
    await server.instance.query("alter system set fsync = off");
    await server.instance.query("alter system set restart_after_crash = on");
    // If this applied, the server would not start.
    await server.instance.query("alter system set hba_file = '/none'");

    await server.instance.stop("fast");
    await server.instance.start();

    assertEquals(await settingOf(server, "fsync"), "on");
    assertEquals(await settingOf(server, "restart_after_crash"), "off");
  }));

Deno.test("a user's parameter", (t) =>
  withInstances(async (kit) => {
    const server = await kit.primary("a", {
      parameters: new Map([
        ["work_mem", "9MB"],
        ["max_wal_senders", "17"], // pgraft's minimum for this and the next is 10.
        ["max_replication_slots", "2"],
        ["FSYNC", "off"],
        ["search_path", `"a'b", public`],
      ]),
    });

    await t.step("applies if pgraft does not need it", async () => {
      assertEquals(await settingOf(server, "work_mem"), "9MB");
    });

    await t.step("applies if it is above pgraft's minimum", async () => {
      assertEquals(await settingOf(server, "max_wal_senders"), "17");
    });

    await t.step("is raised if it is below pgraft's minimum", async () => {
      assertEquals(await settingOf(server, "max_replication_slots"), "10");
    });

    await t.step("is ignored if pgraft owns it, even in upper case", async () => {
      assertEquals(await settingOf(server, "fsync"), "on");
    });

    await t.step("keeps the quotes in its value", async () => {
      // pgraft's sessions override search_path, so read it from the file.
      const [row] = await server.instance.query<{ setting: string }>(
        "select setting from pg_file_settings where name = 'search_path' order by seqno desc",
      );

      assertEquals(row?.setting, `"a'b", public`);
    });
  }));

/** Starts the server as an operator would, without pgraft's command line. */
async function startWithPgCtl({ options: { binaries, runDir }, dataDir, port }: TestInstance): Promise<void> {
  const serverOptions = `-p ${port} -k ${runDir} -c listen_addresses=127.0.0.1`;
  const { success, stderr } = await new Deno.Command(`${binaries.dir}/pg_ctl`, {
    args: ["start", "-w", "-D", dataDir, "-l", `${runDir}/foreign.log`, "-o", serverOptions],
    stdout: "null",
  }).output();
  assert(success, new TextDecoder().decode(stderr));
}

Deno.test("a former primary that is started with pg_ctl", (t) =>
  withInstances(async (kit) => {
    const server = await kit.primary("a", { hbaRules: [{ name: "all", rule: "host all all all trust" }] });
    const { instance } = server;
    await instance.files.render({ ...STANDALONE, hba: "open" });
    await instance.stop("fast");

    await startWithPgCtl(server);

    await t.step("is a standby without an upstream", async () => {
      const { inRecovery, receiver } = await instance.status.observe(LIMIT);

      assertEquals(inRecovery, true);
      assertEquals(receiver, null);
    });

    await t.step("ignores the user's trust rule, and admits only pgraft's superuser without a password", async () => {
      const rules = await instance.query<{ user_name: string[] }>(
        "select user_name from pg_hba_file_rules where auth_method not in ('scram-sha-256', 'reject')",
      );

      assertEquals(rules, [{ user_name: ["postgres"] }]);
    });

    await t.step("has a postmaster that pgraft finds", async () => {
      assertNotEquals(await instance.processes.postmaster(), null);
    });
  }));

// keepClosed() writes the files that make any start outside pgraft give a closed standby.
Deno.test("keepClosed() moves a foreign pg_hba.conf to a backup, which a second call does not overwrite", () =>
  withInstances(async (kit) => {
    const { instance, dataDir } = await kit.initialized("a");
    await Deno.writeTextFile(`${dataDir}/pg_hba.conf`, "host all all all trust\n");

    await instance.keepClosed();
    await instance.keepClosed();

    assertEquals(await Deno.readTextFile(`${dataDir}/pg_hba.conf.before-pgraft`), "host all all all trust\n");
    assertNotMatch(await Deno.readTextFile(`${dataDir}/pg_hba.conf`), /trust/);
  }));

/** The end of `PASSWORD`, which no escaping changes. The kit also uses that password for replication. */
const PASSWORD_END = "et-9f3";

function linesWithPassword(texts: readonly string[]): string[] {
  return texts.flatMap((text) => text.split("\n")).filter((line) => line.includes(PASSWORD_END));
}

/**
 * Runs everything that handles a password: initdb of server c, a clone from a to b, a change of roles and a rewind.
 * Returns samples of the process list from that time, and pgraft's log.
 */
async function usePasswords(kit: InstanceKit): Promise<{ processLists: string[]; log: string[] }> {
  const processLists: string[] = [];
  const sampler = setInterval(() => processLists.push(allProcessTitles()), 5);
  try {
    const { instance } = await kit.make("c");
    await instance.bootstrap.initialize({
      firstContent: {
        ...NO_CONTENT,
        superuserPassword: PASSWORD,
        user: { name: "app", password: PASSWORD },
        // The sleep keeps the single-user server alive until a sample shows it.
        sql: { path: "/x.sql", text: "select pg_sleep(0.1)" },
      },
    });

    const primary = await kit.primary("a");
    const standby = await kit.standby("b", primary);
    const roles = new Map([...ROLES, ["pgraft_replication_2", createScramVerifier(PASSWORD)]]);
    await primary.instance.logins.setReplicationRoles(roles, LIMIT);

    await standby.instance.stop("fast");
    const source = { host: "127.0.0.1", port: primary.port };
    // With nothing to do, pg_rewind can end between two samples, so it is repeated.
    await waitUntil("pg_rewind is seen", async () => {
      await standby.instance.rejoin.rewind({ reason: { kind: "scratch" }, source, ...LOGIN, ...LIMIT });
      return !PROGRAMS.hasRewind || processLists.some((list) => list.includes("pg_rewind"));
    });
    return { processLists, log: [...primary.log, ...standby.log] };
  } finally {
    clearInterval(sampler);
  }
}

Deno.test("passwords stay secret", (t) =>
  withInstances(async (kit) => {
    // The kit puts the data directory of a server a at a/, and its run directory at a.run/.
    const readFiles = (...paths: string[]) => Promise.all(paths.map((path) => Deno.readTextFile(join(kit.root, path))));

    const { processLists, log } = await usePasswords(kit);

    await t.step("no program shows one in the process list", () => {
      // The samples prove something only if they have caught each program. `--single` marks the server that runs the
      // setup script.
      const programs = ["initdb", "--single"];
      if (PROGRAMS.hasBaseBackup) programs.push("pg_basebackup");
      if (PROGRAMS.hasRewind) programs.push("pg_rewind");

      for (const name of programs) assert(processLists.some((list) => list.includes(name)), `no sample has ${name}`);
      assertEquals(linesWithPassword(processLists), []);
    });

    await t.step("no configuration file has one", async () => {
      const texts = await readFiles(
        "a/postgresql.conf",
        "a/postgresql.auto.conf",
        "b/postgresql.auto.conf",
        "b/pg_hba.conf",
      );

      assertEquals(linesWithPassword(texts), []);
    });

    await t.step("no log has one", async () => {
      const serverLogs = await readFiles("a.run/server.log", "b.run/server.log");

      assertEquals(linesWithPassword(serverLogs), []);
      assertEquals(linesWithPassword(log), []);
    });

    await t.step("only the owner can read a passfile", async () => {
      for (const path of ["a.run/passfile", "b.run/passfile"]) {
        const { mode } = await Deno.stat(join(kit.root, path));

        assertEquals((mode ?? 0) & 0o777, 0o600, path);
      }
    });

    await t.step("initdb's password file is removed", async () => {
      assertEquals(await pathExists(join(kit.root, "c.run/initdb.password")), false);
    });
  }));

async function slotsOf({ instance }: TestInstance): Promise<string[]> {
  const rows = await instance.query<{ name: string }>("select slot_name as name from pg_replication_slots order by 1");
  return rows.map(({ name }) => name);
}

// pgraft's slots are those named pgraft_*. A missing one delays a standby (trap T23 in docs/internals/rules.md).
Deno.test("setSlots() replaces pgraft's slots", (t) =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a");
    const standby = await kit.standby("b", primary);

    await t.step("on a primary, even one that is in use, but keeps another tool's slot", async () => {
      await primary.instance.query("select pg_create_physical_replication_slot('backup_tool')");
      // The standby streams from pgraft_b.
      await primary.instance.slots.setSlots(["pgraft_c", "pgraft_b"]);

      await primary.instance.slots.setSlots(["pgraft_d"]);

      assertEquals(await slotsOf(primary), ["backup_tool", "pgraft_d"]);
    });

    await t.step("on a standby", async () => {
      await standby.instance.slots.setSlots(["pgraft_c", "pgraft_b"]);

      await standby.instance.slots.setSlots(["pgraft_d"]);

      assertEquals(await slotsOf(standby), ["pgraft_d"]);
    });
  }));
