/**
 * Tests the configuration that pgraft owns. `files.render()` writes it, and returns whether a file has changed. "Drift"
 * lists the owned parameters whose running value differs from the rendered one.
 *
 * @module
 */
import { assert, assertEquals } from "@std/assert";
import { basename, dirname } from "node:path";
import {
  ABSENT_STANDBY,
  allProcessTitles,
  LIMIT_MS,
  LOGIN,
  PASSWORD,
  PROGRAMS,
  ROLES,
  STANDALONE,
  waitUntil,
  withInstances,
} from "../kits/pg/instance/instance_kit.ts";
import { createScramVerifier } from "../../pg/protocol/mod.ts";
import { NO_CONTENT } from "../../pg/instance/initial_content.ts";

async function exists(path: string): Promise<boolean> {
  const names = await Array.fromAsync(Deno.readDir(dirname(path)));
  return names.some(({ name }) => name === basename(path));
}

const LIMIT = { timeoutMs: LIMIT_MS };
const WITH_SYNC_STANDBY = { ...STANDALONE, synchronousStandbyNames: ABSENT_STANDBY };

Deno.test("render() reverts ALTER SYSTEM for the parameters that pgraft owns, and keeps the others (R27)", () =>
  withInstances(async (kit) => {
    const { instance } = await kit.primary("a");
    await instance.query("alter system set work_mem = '7MB'");
    assertEquals(await instance.files.render(WITH_SYNC_STANDBY), true);
    await instance.reload();
    assertEquals((await instance.status.observe(LIMIT)).drift, []);

    await instance.query("alter system set synchronous_standby_names = '*'");
    await instance.query("alter system set primary_conninfo = 'host=nowhere'");
    await instance.reload();
    const { drift } = await instance.status.observe(LIMIT);
    assertEquals(drift.map(({ name, actual }) => [name, actual]), [
      ["primary_conninfo", "host=nowhere"],
      ["synchronous_standby_names", "*"],
    ]);

    assertEquals(await instance.files.render(WITH_SYNC_STANDBY), true);
    await instance.reload();
    const status = await instance.status.observe(LIMIT);
    assertEquals(status.drift, []);
    assertEquals(status.settings.get("synchronous_standby_names"), ABSENT_STANDBY);
    const [shown] = await instance.query<{ work_mem: string }>("show work_mem");
    assertEquals(shown?.work_mem, "7MB");
    assertEquals(await instance.files.render(WITH_SYNC_STANDBY), false);
  }));

Deno.test("ALTER SYSTEM cannot override the parameters on the server's command line (R24, R27)", () =>
  withInstances(async (kit) => {
    const { instance } = await kit.primary("a");
    for (const name of ["fsync = off", "restart_after_crash = on", "hba_file = '/none'"]) {
      await instance.query(`alter system set ${name}`);
    }

    await instance.stop("fast");
    await instance.start();

    const rows = await instance.query<{ name: string; setting: string }>(
      "select name, setting from pg_settings where name in ('fsync', 'restart_after_crash') order by 1",
    );
    assertEquals(rows.map(({ setting }) => setting), ["on", "off"]);
  }));

Deno.test("the user's parameters apply, except those that pgraft owns or needs higher", () =>
  withInstances(async (kit) => {
    const { instance } = await kit.primary("a", {
      parameters: new Map([
        ["work_mem", "9MB"],
        ["max_wal_senders", "17"],
        ["max_replication_slots", "2"],
        ["FSYNC", "off"],
        ["search_path", `"a'b", public`],
      ]),
    });
    const show = async (name: string): Promise<string | undefined> =>
      (await instance.query<{ value: string }>("select current_setting($1) as value", [name]))[0]?.value;

    assertEquals(await show("work_mem"), "9MB");
    assertEquals(await show("max_wal_senders"), "17");
    assertEquals(await show("max_replication_slots"), "10");
    assertEquals(await show("fsync"), "on");
    // The agent's sessions override search_path, so read it from the file.
    const [row] = await instance.query<{ setting: string }>(
      "select setting from pg_file_settings where name = 'search_path' order by seqno desc",
    );
    assertEquals(row?.setting, `"a'b", public`);
  }));

Deno.test("a primary that is started with pg_ctl becomes a standby that has no upstream and rejects clients (R25)", () =>
  withInstances(async (kit) => {
    const a = await kit.primary("a", { hbaRules: [{ name: "all", rule: "host all all all trust" }] });
    await a.instance.files.render({ ...STANDALONE, hba: "open" });
    await a.instance.stop("fast");

    const { binaries, runDir } = a.options;
    const { success, stderr } = await new Deno.Command(`${binaries.dir}/pg_ctl`, {
      args: [
        "start",
        "-w",
        "-D",
        a.dataDir,
        "-l",
        `${runDir}/foreign.log`,
        "-o",
        `-p ${a.port} -k ${runDir} -c listen_addresses=127.0.0.1`,
      ],
      stdout: "null",
    }).output();
    assert(success, new TextDecoder().decode(stderr));

    const status = await a.instance.status.observe(LIMIT);
    assertEquals([status.inRecovery, status.receiver], [true, null]);
    // The user's `trust` rule is not in effect. Only the agent's own rule remains.
    const rows = await a.instance.query<{ user_name: string[] }>(
      "select user_name from pg_hba_file_rules where auth_method not in ('scram-sha-256', 'reject')",
    );
    assertEquals(rows, [{ user_name: ["postgres"] }]);
    assert(await a.instance.processes.postmaster() !== null);
  }));

Deno.test("an adopted directory's pg_hba.conf is backed up", () =>
  withInstances(async (kit) => {
    const { instance, dataDir } = await kit.initialized("a");
    await Deno.writeTextFile(`${dataDir}/pg_hba.conf`, "host all all all trust\n");

    // The second call must not overwrite the backup.
    await instance.keepClosed();
    await instance.keepClosed();

    assertEquals(await Deno.readTextFile(`${dataDir}/pg_hba.conf.before-pgraft`), "host all all all trust\n");
    const rewritten = await Deno.readTextFile(`${dataDir}/pg_hba.conf`);
    assert(!rewritten.includes("trust"));
  }));

Deno.test("passwords appear in no process list, log or configuration file", () =>
  withInstances(async (kit) => {
    const observedTexts: string[] = [];
    const processWatcher = setInterval(() => observedTexts.push(allProcessTitles()), 5);
    try {
      // Run everything that handles a password: initdb, a clone, a change of roles and a rewind.
      const { instance } = await kit.make("c");
      await instance.bootstrap.initialize({
        firstContent: {
          ...NO_CONTENT,
          superuserPassword: PASSWORD,
          user: { name: "app", password: PASSWORD },
          sql: { path: "/x.sql", text: "select pg_sleep(0.1)" },
        },
      });
      const a = await kit.primary("a");
      const b = await kit.standby("b", a);
      const members = new Map([["pgraft_replication_2", createScramVerifier(PASSWORD)]]);
      await a.instance.logins.setReplicationRoles(new Map([...ROLES, ...members]), LIMIT);
      await b.instance.stop("fast");
      // With nothing to do, pg_rewind can end between two looks at the process list.
      await waitUntil("pg_rewind is seen", async () => {
        await b.instance.rejoin.rewind({
          reason: { kind: "scratch" },
          ...LOGIN,
          source: { host: "127.0.0.1", port: a.port },
          timeoutMs: LIMIT_MS,
        });
        return !PROGRAMS.hasRewind || observedTexts.some((text) => text.includes("pg_rewind"));
      });

      const files = ["a/postgresql.conf", "a/postgresql.auto.conf", "b/postgresql.auto.conf", "b/pg_hba.conf"].concat([
        "a.run/server.log",
        "b.run/server.log",
      ]);
      for (const file of files) {
        observedTexts.push(await Deno.readTextFile(`${kit.root}/${file}`));
      }
      observedTexts.push(...a.log, ...b.log);
      for (const dir of ["a.run", "b.run"]) {
        const { mode } = await Deno.stat(`${kit.root}/${dir}/passfile`);
        assertEquals((mode ?? 0) & 0o777, 0o600);
      }
    } finally {
      clearInterval(processWatcher);
    }

    // The samples did catch each program.
    const expectedPrograms = [
      "initdb",
      "--single",
      ...PROGRAMS.hasBaseBackup ? ["pg_basebackup"] : [],
      ...PROGRAMS.hasRewind ? ["pg_rewind"] : [],
    ];
    for (const name of expectedPrograms) {
      assert(observedTexts.some((text) => text.includes(name)), name);
    }
    assertEquals(await exists(`${kit.root}/c.run/initdb.password`), false);
    // This is the end of the kit's password.
    assertEquals(observedTexts.flatMap((text) => text.split("\n")).filter((line) => line.includes("et-9f3")), []);
  }));

Deno.test("setSlots() creates and drops pgraft's slots on a primary and a standby, and keeps other slots (T23)", () =>
  withInstances(async (kit) => {
    const a = await kit.primary("a");
    const b = await kit.standby("b", a);
    await a.instance.query("select pg_create_physical_replication_slot('backup_tool')");

    for (const { instance } of [a, b]) {
      await instance.slots.setSlots(["pgraft_c", "pgraft_b"]);
      await instance.slots.setSlots(["pgraft_d"]);
    }

    const names = async (text: string, server = a): Promise<string[]> =>
      (await server.instance.query<{ name: string }>(text)).map(({ name }) => name);
    const slotQuery = "select slot_name as name from pg_replication_slots order by 1";
    // The slot pgraft_b is dropped although b was streaming from it.
    assertEquals(await names(slotQuery), ["backup_tool", "pgraft_d"]);
    assertEquals(await names(slotQuery, b), ["pgraft_d"]);
  }));
