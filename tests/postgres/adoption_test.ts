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
  untilInstance,
  withKit,
  writeRow,
} from "../kits/pg/instance/instance_kit.ts";
import { listAdoptionProblems } from "../../pg/instance/adoption_checks.ts";
import { InstanceError } from "../../pg/instance/host/errors.ts";
import { runSingleUserMode } from "../../pg/instance/single_user.ts";
import { runCommand } from "../../pg/instance/host/subprocess.ts";
import { runTool } from "../kits/programs.ts";

const OWN_HBA = "local all all trust\nhost all all 127.0.0.1/32 trust\n";

async function run(made: TestInstance, program: string, words: readonly string[]): Promise<void> {
  const { binaries } = made.options;
  const result = await runCommand(join(binaries.dir, program), words, { timeoutMs: LIMIT_MS });
  if (result.code !== 0) throw new Error(`${program}: ${result.stderr}`);
}

/** A database as somebody else made it, who is `boss` in it; stopped in order. */
async function foreign(kit: InstanceKit, name: string, settings: readonly string[] = []): Promise<TestInstance> {
  const made = await kit.make(name, { superuser: "boss" });
  const { dataDir } = made;
  await Deno.mkdir(dataDir, { mode: 0o700 });
  await run(made, "initdb", ["-D", dataDir, "-U", "boss", "-A", "trust", "--no-sync"]);
  await Deno.writeTextFile(join(dataDir, "pg_hba.conf"), OWN_HBA);
  const conf = join(dataDir, "postgresql.conf");
  const text = ["work_mem = 7MB", ...settings].join("\n");
  await Deno.writeTextFile(conf, `${text}\n`, { append: true });
  return made;
}

async function startByHand(made: TestInstance): Promise<void> {
  const { dataDir, port } = made;
  const how = `-p ${port} -c listen_addresses= -k ${dataDir}`;
  const log = join(dataDir, "by_hand.log");
  await run(made, "pg_ctl", ["-D", dataDir, "-w", "-o", how, "-l", log, "start"]);
}

/** All files, with their sizes and when they were changed. */
async function contentsOf(directory: string): Promise<string[]> {
  const found: string[] = [];
  for await (const { name, isFile, isDirectory } of Deno.readDir(directory)) {
    const path = join(directory, name);
    const { size, mtime } = await Deno.lstat(path);
    if (isFile) found.push(`${path} ${size} ${mtime?.getTime()}`);
    else if (isDirectory) found.push(...await contentsOf(path));
  }
  return found.sort();
}

async function problemsOf(made: TestInstance): Promise<string> {
  return (await listAdoptionProblems(made.options) ?? []).join("; ");
}

Deno.test(
  "an adopted database starts as a closed standby, and its former files are backed up",
  () =>
    withKit(async (kit) => {
      const settings = ["wal_level = minimal", "max_wal_senders = 0", "synchronous_standby_names = 'former'"];
      const made = await foreign(kit, "a", settings);
      const { dataDir, instance } = made;
      // As in databases that PostgreSQL 14 made.
      await runSingleUserMode(made.options.binaries, dataDir, ["GRANT CREATE ON SCHEMA public TO PUBLIC"]);
      await runSingleUserMode(made.options.binaries, dataDir, [
        'CREATE DATABASE "--work_mem=none" TEMPLATE postgres',
        "CREATE DATABASE dropped",
        "UPDATE pg_database SET datconnlimit = -2 WHERE datname = 'dropped'",
      ]);
      const before = await contentsOf(dataDir);
      assertEquals(await listAdoptionProblems(made.options), []);
      assertEquals(await contentsOf(dataDir), before);
      await instance.bootstrap.adopt({ resumes: false });
      assertMatch(made.log.join("\n"), /public_schema_writable \(database: postgres,/);
      assertMatch(made.log.join("\n"), /public_schema_writable \(database: --work_mem=none,/);
      // As after a crash in the middle.
      await Deno.remove(join(dataDir, "standby.signal"));
      await startByHand(made);
      await instance.stop("immediate");
      await instance.bootstrap.adopt({ resumes: true });
      const kept = (name: string): Promise<string> => Deno.readTextFile(join(dataDir, `${name}.before-pgraft`));
      assertEquals(await kept("pg_hba.conf"), OWN_HBA);
      assertMatch(await kept("postgresql.conf"), /synchronous_standby_names/);
      await instance.files.render(STANDALONE);
      await instance.start();
      const view = await instance.status.observe({ timeoutMs: LIMIT_MS });
      assertEquals([view.inRecovery, view.drift], [true, []]);
      await instance.wal.createFillerHistory(await instance.wal.newestTimeline() + 1);
      await instance.promote({ timeoutMs: LIMIT_MS });
      const [row] = await instance.query<{ all: string }>(
        `select concat_ws(' ', current_user, current_setting('work_mem'), current_setting('wal_level'),
         rolreplication, rolsuper) as all from pg_roles where rolname = 'pgraft_replication'`,
      );
      assertEquals(row?.all, "boss 7MB replica f f");
      await writeRow(made, 1);
      assertEquals(await readRows(made), [1]);
    }),
);

Deno.test("a database that cannot be adopted is not touched, and the reason says what to do:", async (t) => {
  const cases: readonly (readonly [string, RegExp, (made: TestInstance) => Promise<unknown>])[] = [
    ["a server that runs", /PostgreSQL is running in .* Shut it down cleanly/, startByHand],
    [
      "one that crashed",
      /not shut down cleanly .*in production/,
      async (made) => {
        await startByHand(made);
        await made.instance.stop("immediate");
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
      "a configuration that is wrong",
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
      "a directory that is open to others",
      /accessible to other users\. Run chmod 0700/,
      ({ dataDir }) => chmod(dataDir, 0o755),
    ],
  ];
  await withKit(async (kit) => {
    const original = await foreign(kit, "original");
    let number = 0;
    for (const [name, words, prepare] of cases) {
      await t.step(name, async () => {
        const made = await kit.make(`copy${number++}`, { superuser: "boss" });
        await runTool(["cp", "-a", "--", original.dataDir, made.dataDir]);
        // Its run directory is made by the first call.
        await made.instance.data.inspect();
        await prepare(made);
        const before = await contentsOf(made.dataDir);
        assertMatch(await problemsOf(made), words);
        const error = await assertRejects(() => made.instance.bootstrap.adopt({ resumes: false }), InstanceError);
        assertMatch(error.message, words);
        if (name !== "a server that runs") {
          assertEquals(await contentsOf(made.dataDir), before);
        }
        assertEquals(await pathExists(join(made.dataDir, "pg_hba.conf.before-pgraft")), false);
      });
    }
  });
});

Deno.test("an adoption needs a superuser that may log in, and otherwise changes no file", () =>
  withKit(async (kit) => {
    const made = await foreign(kit, "a");
    const other = await kit.make("a", { superuser: "nobody_here" });
    const error = await assertRejects(() => other.instance.bootstrap.adopt({ resumes: false }), InstanceError);
    assertMatch(error.message, /no superuser "nobody_here".*Set superuser/);
    assertEquals(await Deno.readTextFile(join(made.dataDir, "pg_hba.conf")), OWN_HBA);
    await made.instance.bootstrap.adopt({ resumes: false });
    await untilInstance("it is ready", () => pathExists(join(made.dataDir, "standby.signal")));
  }));

Deno.test("a database without a postgresql.conf is adopted, as Debian makes them", () =>
  withKit(async (kit) => {
    const { dataDir, instance } = await foreign(kit, "a");
    await Deno.remove(join(dataDir, "postgresql.conf"));
    await instance.bootstrap.adopt({ resumes: false });
    await instance.files.render(STANDALONE);
    await instance.start();
  }));

Deno.test(
  "an adoption keeps commit timestamps that only the server's arguments had turned on",
  () =>
    withKit(async (kit) => {
      const parameters = new Map([["track_commit_timestamp", "on"]]);
      await foreign(kit, "a");
      const { dataDir, instance, options: { binaries } } = await kit.make("a", { superuser: "boss", parameters });
      await runSingleUserMode(binaries, dataDir, ["CREATE TABLE public.kept AS SELECT 1"], parameters);
      await instance.bootstrap.adopt({ resumes: false });
      await Deno.remove(join(dataDir, "standby.signal"));
      const sql = "SELECT pg_xact_commit_timestamp(xmin) IS NOT NULL AS found FROM public.kept";
      assertMatch((await runSingleUserMode(binaries, dataDir, [sql], parameters)).stdout, /found = "t"/);
    }),
);
