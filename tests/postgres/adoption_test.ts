import { assertEquals, assertMatch, assertRejects } from "@std/assert";
import { chmod } from "node:fs/promises";
import { join } from "node:path";
import { pathExists } from "../../base/mod.ts";
import {
  type InstanceKit,
  LIMIT_MS,
  readRows,
  STANDALONE,
  type TestInstance,
  waitUntil,
  withInstances,
  writeRow,
} from "../kits/pg/instance/instance_kit.ts";
import { listAdoptionProblems } from "../../pg/instance/adoption_checks.ts";
import { InstanceError } from "../../pg/instance/host/errors.ts";
import { runSingleUserMode } from "../../pg/instance/single_user.ts";
import { runCommand } from "../../pg/instance/host/subprocess.ts";
import { runTool } from "../kits/programs.ts";

const ORIGINAL_HBA = "local all all trust\nhost all all 127.0.0.1/32 trust\n";

async function runProgram(server: TestInstance, program: string, args: readonly string[]): Promise<void> {
  const { binaries } = server.options;
  const result = await runCommand(join(binaries.dir, program), args, { timeoutMs: LIMIT_MS });
  if (result.code !== 0) throw new Error(`${program}: ${result.stderr}`);
}

/** Creates a stopped database with plain initdb, as if pgraft had never seen it. Its superuser is `boss`. */
async function createForeignDatabase(
  kit: InstanceKit,
  name: string,
  settings: readonly string[] = [],
): Promise<TestInstance> {
  const server = await kit.make(name, { superuser: "boss" });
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

async function problemsOf(server: TestInstance): Promise<string> {
  return (await listAdoptionProblems(server.options) ?? []).join("; ");
}

Deno.test(
  "an adopted database starts as a standby that rejects clients, and its configuration files are backed up",
  () =>
    withInstances(async (kit) => {
      const settings = ["wal_level = minimal", "max_wal_senders = 0", "synchronous_standby_names = 'former'"];
      const server = await createForeignDatabase(kit, "a", settings);
      const { dataDir, instance } = server;
      // PostgreSQL 14 and older let everyone create objects in the schema public.
      await runSingleUserMode(server.options.binaries, dataDir, ["GRANT CREATE ON SCHEMA public TO PUBLIC"]);
      // One database has a name that looks like an option, and another was left by an interrupted DROP DATABASE.
      await runSingleUserMode(server.options.binaries, dataDir, [
        'CREATE DATABASE "--work_mem=none" TEMPLATE postgres',
        "CREATE DATABASE dropped",
        "UPDATE pg_database SET datconnlimit = -2 WHERE datname = 'dropped'",
      ]);

      // The preflight check passes, and changes nothing.
      const before = await snapshotOf(dataDir);
      assertEquals(await listAdoptionProblems(server.options), []);
      assertEquals(await snapshotOf(dataDir), before);

      await instance.bootstrap.adopt({ resumes: false });
      assertMatch(server.log.join("\n"), /public_schema_writable \(database: postgres,/);
      assertMatch(server.log.join("\n"), /public_schema_writable \(database: --work_mem=none,/);

      // Simulate a crash in the middle of the adoption, and resume it.
      await Deno.remove(join(dataDir, "standby.signal"));
      await startByHand(server);
      await instance.stop("immediate");
      await instance.bootstrap.adopt({ resumes: true });

      const readBackup = (name: string): Promise<string> => Deno.readTextFile(join(dataDir, `${name}.before-pgraft`));
      assertEquals(await readBackup("pg_hba.conf"), ORIGINAL_HBA);
      assertMatch(await readBackup("postgresql.conf"), /synchronous_standby_names/);

      await instance.files.render(STANDALONE);
      await instance.start();
      const status = await instance.status.observe({ timeoutMs: LIMIT_MS });
      assertEquals([status.inRecovery, status.drift], [true, []]);

      // After a promotion, the user's settings and superuser remain, and wal_level is raised for replication.
      await instance.wal.createFillerHistory(await instance.wal.newestTimeline() + 1);
      await instance.promote({ timeoutMs: LIMIT_MS });
      const [row] = await instance.query<{ all: string }>(
        `select concat_ws(' ', current_user, current_setting('work_mem'), current_setting('wal_level'),
         rolreplication, rolsuper) as all from pg_roles where rolname = 'pgraft_replication'`,
      );
      assertEquals(row?.all, "boss 7MB replica f f");
      await writeRow(server, 1);
      assertEquals(await readRows(server), [1]);
    }),
);

Deno.test("adopt() leaves an unsuitable database untouched, and says how to fix it", async (t) => {
  const cases:
    readonly (readonly [name: string, expected: RegExp, prepare: (server: TestInstance) => Promise<unknown>])[] = [
      ["a running server", /PostgreSQL is running in .* Shut it down cleanly/, startByHand],
      [
        "a crashed server",
        /not shut down cleanly .*in production/,
        async (server) => {
          await startByHand(server);
          await server.instance.stop("immediate");
        },
      ],
      [
        "a standby",
        /contains standby.signal.*promote it/,
        ({ dataDir }) => Deno.writeTextFile(join(dataDir, "standby.signal"), ""),
      ],
      ["a backup", /contains backup_label/, ({ dataDir }) => Deno.writeTextFile(join(dataDir, "backup_label"), "")],
      [
        "a recovery target",
        /recovery_target_name is set.*Remove the parameter/,
        ({ dataDir }) => Deno.writeTextFile(join(dataDir, "postgresql.conf"), "recovery_target_name = 'x'\n"),
      ],
      [
        "an invalid configuration file",
        /postgresql.conf" could not be read: .*nonsense.*Correct the file/,
        ({ dataDir }) => Deno.writeTextFile(join(dataDir, "postgresql.conf"), "port = 'nonsense'\n"),
      ],
      [
        "another data directory",
        /sets data_directory to/,
        ({ dataDir }) => Deno.writeTextFile(join(dataDir, "postgresql.conf"), "data_directory = '/nowhere'\n"),
      ],
      [
        "another version",
        /was written by PostgreSQL 9\.6/,
        ({ dataDir }) => Deno.writeTextFile(join(dataDir, "PG_VERSION"), "9.6\n"),
      ],
      [
        "a directory that other users can access",
        /accessible to other users\. Run chmod 0700/,
        ({ dataDir }) => chmod(dataDir, 0o755),
      ],
    ];
  await withInstances(async (kit) => {
    const original = await createForeignDatabase(kit, "original");
    let number = 0;
    for (const [name, expected, prepare] of cases) {
      await t.step(name, async () => {
        const server = await kit.make(`copy${number++}`, { superuser: "boss" });
        await runTool(["cp", "-a", "--", original.dataDir, server.dataDir]);
        // The first call creates the instance's run directory.
        await server.instance.data.inspect();
        await prepare(server);

        const before = await snapshotOf(server.dataDir);
        assertMatch(await problemsOf(server), expected);
        const error = await assertRejects(() => server.instance.bootstrap.adopt({ resumes: false }), InstanceError);
        assertMatch(error.message, expected);

        if (name !== "a running server") {
          assertEquals(await snapshotOf(server.dataDir), before);
        }
        assertEquals(await pathExists(join(server.dataDir, "pg_hba.conf.before-pgraft")), false);
      });
    }
  });
});

Deno.test("adopt() changes no file if the configured superuser does not exist", () =>
  withInstances(async (kit) => {
    const server = await createForeignDatabase(kit, "a");
    const other = await kit.make("a", { superuser: "nobody_here" });

    const error = await assertRejects(() => other.instance.bootstrap.adopt({ resumes: false }), InstanceError);
    assertMatch(error.message, /no superuser "nobody_here".*Set superuser/);
    assertEquals(await Deno.readTextFile(join(server.dataDir, "pg_hba.conf")), ORIGINAL_HBA);

    await server.instance.bootstrap.adopt({ resumes: false });
    await waitUntil("standby.signal exists", () => pathExists(join(server.dataDir, "standby.signal")));
  }));

Deno.test("adopt() accepts a data directory without postgresql.conf, as on Debian", () =>
  withInstances(async (kit) => {
    const { dataDir, instance } = await createForeignDatabase(kit, "a");
    await Deno.remove(join(dataDir, "postgresql.conf"));

    await instance.bootstrap.adopt({ resumes: false });
    await instance.files.render(STANDALONE);
    await instance.start();
  }));

Deno.test(
  "adopt() keeps commit timestamps that were enabled only on the server's command line",
  () =>
    withInstances(async (kit) => {
      const parameters = new Map([["track_commit_timestamp", "on"]]);
      await createForeignDatabase(kit, "a");
      const { dataDir, instance, options: { binaries } } = await kit.make("a", { superuser: "boss", parameters });
      await runSingleUserMode(binaries, dataDir, ["CREATE TABLE public.kept AS SELECT 1"], parameters);

      await instance.bootstrap.adopt({ resumes: false });
      await Deno.remove(join(dataDir, "standby.signal"));

      const sql = "SELECT pg_xact_commit_timestamp(xmin) IS NOT NULL AS found FROM public.kept";
      assertMatch((await runSingleUserMode(binaries, dataDir, [sql], parameters)).stdout, /found = "t"/);
    }),
);
