/**
 * Tests `adopt()`, which takes over a stopped database that pgraft has not created, and its preflight check,
 * `listAdoptionProblems()`. In these tests, such a "foreign" database has the superuser `boss` and `work_mem = 7MB`.
 *
 * `kit.make()` creates pgraft's handle for the data directory of that name, without touching it. So a second call with
 * the name "a" gives the same database other options. An adoption ends by creating standby.signal.
 *
 * @module
 */
import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { chmod } from "node:fs/promises";
import { join } from "node:path";
import { pathExists } from "../../base/mod.ts";
import {
  type InstanceKit,
  LIMIT_MS,
  readRows,
  STANDALONE,
  type TestInstance,
  withInstances,
  writeRow,
} from "../kits/pg/instance/instance_kit.ts";
import { listAdoptionProblems } from "../../pg/instance/adoption_checks.ts";
import { InstanceError } from "../../pg/instance/host/errors.ts";
import { runSingleUserMode } from "../../pg/instance/single_user.ts";
import { runCommand } from "../../pg/instance/host/subprocess.ts";
import { runTool } from "../kits/programs.ts";

const ORIGINAL_HBA = "local all all trust\nhost all all 127.0.0.1/32 trust\n";
/** These would prevent replication or block commits. They are no obstacle, because the adoption overrides them. */
const OVERRIDDEN_SETTINGS = ["wal_level = minimal", "max_wal_senders = 0", "synchronous_standby_names = 'former'"];

function adopt({ instance }: TestInstance): Promise<void> {
  return instance.bootstrap.adopt({ resumes: false });
}

Deno.test("listAdoptionProblems() accepts a suitable database without changing a file", () =>
  withInstances(async (kit) => {
    const server = await createForeignDatabase(kit, OVERRIDDEN_SETTINGS);
    const before = await snapshotOf(server.dataDir);

    const problems = await listAdoptionProblems(server.options);

    assertEquals(problems, []);
    assertEquals(await snapshotOf(server.dataDir), before);
  }));

Deno.test("adopt() warns of each database whose schema public is writable, even one named like an option", () =>
  withInstances(async (kit) => {
    const server = await createForeignDatabase(kit);
    // This is the default of PostgreSQL 14 and older.
    await runOffline(server, "GRANT CREATE ON SCHEMA public TO PUBLIC");
    await runOffline(server, 'CREATE DATABASE "--work_mem=none" TEMPLATE postgres');

    await adopt(server);

    assertMatch(server.log.join("\n"), /public_schema_writable \(database: postgres,/);
    assertMatch(server.log.join("\n"), /public_schema_writable \(database: --work_mem=none,/);
  }));

Deno.test("adopt() is not hindered by the remains of an interrupted DROP DATABASE", () =>
  withInstances(async (kit) => {
    const server = await createForeignDatabase(kit);
    // PostgreSQL marks such a database with a connection limit of -2, and lets nobody connect to it.
    await runOffline(
      server,
      "CREATE DATABASE dropped",
      "UPDATE pg_database SET datconnlimit = -2 WHERE datname = 'dropped'",
    );
    assertEquals(await listAdoptionProblems(server.options), []);

    await adopt(server);

    assert(await pathExists(join(server.dataDir, "standby.signal")));
  }));

Deno.test("a resumed adoption keeps the backups of the original configuration files", () =>
  withInstances(async (kit) => {
    const { dataDir } = await adoptWithCrash(kit);

    // The second attempt has found pgraft's files, and must not have saved them over the originals.
    assertEquals(await Deno.readTextFile(join(dataDir, "pg_hba.conf.before-pgraft")), ORIGINAL_HBA);
    assertMatch(await Deno.readTextFile(join(dataDir, "postgresql.conf.before-pgraft")), /names = 'former'/);
  }));

Deno.test("an adopted database starts as a standby, with the settings that pgraft has written", () =>
  withInstances(async (kit) => {
    const server = await adoptWithCrash(kit);

    await start(server);

    const { inRecovery, drift: overriddenSettings } = await server.instance.status.observe({ timeoutMs: LIMIT_MS });
    assertEquals(inRecovery, true);
    assertEquals(overriddenSettings, []);
  }));

Deno.test("an adopted database that is promoted", (t) =>
  withInstances(async (kit) => {
    const server = await adoptWithCrash(kit);
    const { instance } = server;
    await start(server);
    // As a node does before a promotion, this makes PostgreSQL choose the next timeline.
    await instance.wal.createFillerHistory(await instance.wal.newestTimeline() + 1);
    await instance.promote({ timeoutMs: LIMIT_MS });

    await t.step("keeps its superuser", async () => {
      assertEquals(await instance.query("select current_user"), [{ current_user: "boss" }]);
    });

    await t.step("keeps its own settings", async () => {
      assertEquals(await instance.query("show work_mem"), [{ work_mem: "7MB" }]);
    });

    await t.step("has its wal_level raised for replication", async () => {
      // `OVERRIDDEN_SETTINGS` had it at minimal.
      assertEquals(await instance.query("show wal_level"), [{ wal_level: "replica" }]);
    });

    await t.step("has pgraft's role, which can neither replicate by itself nor act as a superuser", async () => {
      const roles = await instance.query(
        "select rolreplication, rolsuper from pg_roles where rolname = 'pgraft_replication'",
      );

      assertEquals(roles, [{ rolreplication: false, rolsuper: false }]);
    });

    await t.step("commits without waiting for its former synchronous standby", async () => {
      // With the original synchronous_standby_names = 'former', this would never return.
      await writeRow(server, 1);

      assertEquals(await readRows(server), [1]);
    });
  }));

Deno.test("adopt() refuses a running server", () =>
  withInstances(async (kit) => {
    const server = await createForeignDatabase(kit);
    await startByHand(server);

    await assertRefused(server, /PostgreSQL is running in .* Shut it down cleanly/);
  }));

interface UnsuitableDatabase {
  readonly name: string;
  /** Turns a suitable database into this one. */
  prepare(server: TestInstance): Promise<void>;
  readonly problem: RegExp;
}

const UNSUITABLE_DATABASES: readonly UnsuitableDatabase[] = [
  {
    name: "a crashed server",
    prepare: async (server) => {
      await startByHand(server);
      await server.instance.stop("immediate");
    },
    problem: /not shut down cleanly .*in production/,
  },
  {
    name: "a standby",
    prepare: ({ dataDir }) => Deno.writeTextFile(join(dataDir, "standby.signal"), ""),
    problem: /contains standby.signal.*promote it/,
  },
  {
    name: "a base backup",
    prepare: ({ dataDir }) => Deno.writeTextFile(join(dataDir, "backup_label"), ""),
    problem: /contains backup_label/,
  },
  {
    name: "a database with a recovery target",
    prepare: ({ dataDir }) => Deno.writeTextFile(join(dataDir, "postgresql.conf"), "recovery_target_name = 'x'\n"),
    problem: /recovery_target_name is set.*Remove the parameter/,
  },
  {
    name: "an invalid postgresql.conf",
    prepare: ({ dataDir }) => Deno.writeTextFile(join(dataDir, "postgresql.conf"), "port = 'nonsense'\n"),
    problem: /postgresql.conf" could not be read: .*nonsense.*Correct the file/,
  },
  {
    name: "a postgresql.conf that names another data directory",
    prepare: ({ dataDir }) => Deno.writeTextFile(join(dataDir, "postgresql.conf"), "data_directory = '/nowhere'\n"),
    problem: /sets data_directory to/,
  },
  {
    name: "a database of another major version",
    prepare: ({ dataDir }) => Deno.writeTextFile(join(dataDir, "PG_VERSION"), "9.6\n"),
    problem: /was written by PostgreSQL 9\.6/,
  },
  {
    name: "a directory that other users can access",
    prepare: ({ dataDir }) => chmod(dataDir, 0o755),
    problem: /accessible to other users\. Run chmod 0700/,
  },
];

Deno.test("adopt() changes no file when it refuses", (t) =>
  withInstances(async (kit) => {
    // Each step works on a copy, because initdb is slow.
    const original = await createForeignDatabase(kit);

    for (const [index, { name, prepare, problem }] of UNSUITABLE_DATABASES.entries()) {
      await t.step(name, async () => {
        const server = await kit.make(`copy${index}`, { superuser: "boss" });
        await runTool(["cp", "-a", "--", original.dataDir, server.dataDir]);
        await prepare(server);
        const before = await snapshotOf(server.dataDir);

        await assertRefused(server, problem);

        assertEquals(await snapshotOf(server.dataDir), before);
      });
    }
  }));

Deno.test("adopt() leaves pg_hba.conf alone if the configured superuser does not exist", () =>
  withInstances(async (kit) => {
    const { dataDir } = await createForeignDatabase(kit);
    const misconfigured = await kit.make("a", { superuser: "nobody_here" });

    const error = await assertRejects(() => adopt(misconfigured), InstanceError);

    assertMatch(error.message, /no superuser "nobody_here".*Set superuser/);
    assertEquals(await Deno.readTextFile(join(dataDir, "pg_hba.conf")), ORIGINAL_HBA);
  }));

Deno.test("adopt() succeeds once a wrong superuser has been corrected", () =>
  withInstances(async (kit) => {
    const corrected = await createForeignDatabase(kit);
    const misconfigured = await kit.make("a", { superuser: "nobody_here" });
    await assertRejects(() => adopt(misconfigured), InstanceError);

    await adopt(corrected);

    assert(await pathExists(join(corrected.dataDir, "standby.signal")));
  }));

Deno.test("adopt() accepts a data directory without postgresql.conf, as on Debian", () =>
  withInstances(async (kit) => {
    const server = await createForeignDatabase(kit);
    await Deno.remove(join(server.dataDir, "postgresql.conf"));

    await adopt(server);

    await start(server);
    assertEquals(await server.instance.query("select 1 as one"), [{ one: 1 }]);
  }));

// PostgreSQL discards all commit timestamps if it starts even once without the setting.
Deno.test("adopt() keeps commit timestamps that were enabled only on the server's command line", () =>
  withInstances(async (kit) => {
    await createForeignDatabase(kit);
    const server = await kit.make("a", { superuser: "boss", parameters: new Map([["track_commit_timestamp", "on"]]) });
    await runOffline(server, "CREATE TABLE public.kept AS SELECT 1");

    await adopt(server);

    // Single-user mode does not run on a standby.
    await Deno.remove(join(server.dataDir, "standby.signal"));
    const output = await runOffline(
      server,
      "SELECT pg_xact_commit_timestamp(xmin) IS NOT NULL AS found FROM public.kept",
    );
    assertMatch(output, /found = "t"/);
  }));

async function runProgram(server: TestInstance, program: string, args: readonly string[]): Promise<void> {
  const { binaries } = server.options;
  const result = await runCommand(join(binaries.dir, program), args, { timeoutMs: LIMIT_MS });
  if (result.code !== 0) throw new Error(`${program}: ${result.stderr}`);
}

/** Creates a stopped database named "a" with plain initdb. `settings` are further lines of its postgresql.conf. */
async function createForeignDatabase(kit: InstanceKit, settings: readonly string[] = []): Promise<TestInstance> {
  const server = await kit.make("a", { superuser: "boss" });
  const { dataDir } = server;
  await Deno.mkdir(dataDir, { mode: 0o700 });
  await runProgram(server, "initdb", ["-D", dataDir, "-U", "boss", "-A", "trust", "--no-sync"]);
  await Deno.writeTextFile(join(dataDir, "pg_hba.conf"), ORIGINAL_HBA);
  const conf = join(dataDir, "postgresql.conf");
  const text = ["work_mem = 7MB", ...settings].join("\n");
  await Deno.writeTextFile(conf, `${text}\n`, { append: true });
  return server;
}

/** Starts the server with pg_ctl, as an operator would. */
async function startByHand(server: TestInstance): Promise<void> {
  const { dataDir, port } = server;
  const serverOptions = `-p ${port} -c listen_addresses= -k ${dataDir}`;
  const log = join(dataDir, "by_hand.log");
  await runProgram(server, "pg_ctl", ["-D", dataDir, "-w", "-o", serverOptions, "-l", log, "start"]);
}

/** Lists all files with their sizes and modification times, to show that nothing has changed. */
async function snapshotOf(directory: string): Promise<string[]> {
  const entries: string[] = [];
  for await (const { name, isFile, isDirectory } of Deno.readDir(directory)) {
    const path = join(directory, name);
    const { size, mtime } = await Deno.lstat(path);
    if (isFile) entries.push(`${path} ${size} ${mtime?.getTime()}`);
    else if (isDirectory) entries.push(...await snapshotOf(path));
  }
  return entries.sort();
}

/** Runs statements on a stopped database, in single-user mode. */
async function runOffline({ options, dataDir }: TestInstance, ...statements: string[]): Promise<string> {
  const { stdout } = await runSingleUserMode(options.binaries, dataDir, statements, options.parameters);
  return stdout;
}

/** Starts an adopted database as pgraft does: as a standby without an upstream. */
async function start({ instance }: TestInstance): Promise<void> {
  await instance.files.render(STANDALONE);
  await instance.start();
}

/** Adopts a database whose settings do not allow replication, with a crash before the adoption has finished. */
async function adoptWithCrash(kit: InstanceKit): Promise<TestInstance> {
  const server = await createForeignDatabase(kit, OVERRIDDEN_SETTINGS);
  await adopt(server);

  // A crash leaves a data directory that is not shut down cleanly, and has no standby.signal yet.
  await Deno.remove(join(server.dataDir, "standby.signal"));
  await startByHand(server);
  await server.instance.stop("immediate");

  await server.instance.bootstrap.adopt({ resumes: true });
  return server;
}

/** Asserts that the preflight check and adopt() both report the problem, and that the adoption has not begun. */
async function assertRefused(server: TestInstance, problem: RegExp): Promise<void> {
  const problems = await listAdoptionProblems(server.options) ?? [];
  const error = await assertRejects(() => adopt(server), InstanceError);

  assertMatch(problems.join("; "), problem);
  assertMatch(error.message, problem);
  assertEquals(await pathExists(join(server.dataDir, "pg_hba.conf.before-pgraft")), false);
}
