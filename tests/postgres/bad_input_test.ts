/**
 * Tests the errors of a PostgreSQL instance for wrong binaries, directories and settings.
 *
 * `kit.make()` creates an instance without a data directory, `kit.initialized()` one with a stopped database, and
 * `kit.primary()` a running one. `render(STANDALONE)` writes the configuration files of a server without an upstream.
 * `createBinDir()` returns a directory of PostgreSQL's programs, with the given shell scripts in place of some.
 *
 * @module
 */
import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { hash } from "node:crypto";
import { listNames } from "../../base/mod.ts";
import {
  cloneFrom,
  type InstanceKit,
  LIMIT_MS,
  STANDALONE,
  type TestInstance,
  withInstances,
} from "../kits/pg/instance/instance_kit.ts";
import { findBinaries } from "../../pg/instance/host/binaries.ts";
import { InstanceError, type InstanceErrorCode } from "../../pg/instance/host/errors.ts";
import { INSTANCE } from "../wording/patterns/instance.ts";

/** The end of the kit's replication password. Unlike the rest, it looks the same however it is escaped. */
const PASSWORD_END = "et-9f3";

/** Asserts the error's code and message. Like every error, it must have no password and no final period. */
async function assertFails(run: () => Promise<unknown>, code: InstanceErrorCode, message: RegExp): Promise<void> {
  const error = await assertRejects(run, InstanceError);
  assertMatch(error.message, message);
  assertEquals(error.code, code);
  assert(!error.message.includes(PASSWORD_END));
  assert(!error.message.endsWith("."));
}

/** Creates a directory with PostgreSQL's programs, in which `scripts` replace some of them. */
async function createBinDir(kit: InstanceKit, scripts: Record<string, string>): Promise<string> {
  const real = await findBinaries(null);
  const dir = `${kit.root}/bin`;
  await Deno.mkdir(dir);
  for await (const { name } of Deno.readDir(real.dir)) {
    if (scripts[name] === undefined) {
      await Deno.symlink(`${real.dir}/${name}`, `${dir}/${name}`);
    }
  }
  for (const [name, text] of Object.entries(scripts)) {
    await Deno.writeTextFile(`${dir}/${name}`, `#!/bin/sh\n${text}\n`, { mode: 0o755 });
  }
  return dir;
}

const printsVersion = (version: string): string => `echo "postgres (PostgreSQL) ${version}"`;

Deno.test("findBinaries() rejects an unsupported version", () =>
  withInstances(async (kit) => {
    const dir = await createBinDir(kit, { postgres: printsVersion("13.9"), initdb: printsVersion("13.9") });

    await assertFails(() => findBinaries(dir), "bad_version", /13\.9.*14 to 19\. Install/);
  }));

Deno.test("findBinaries() rejects programs of different versions", () =>
  withInstances(async (kit) => {
    const dir = await createBinDir(kit, { postgres: printsVersion("16.9"), initdb: printsVersion("16.8") });

    await assertFails(() => findBinaries(dir), "bad_version", /16\.9.*16\.8\. Install both/);
  }));

Deno.test("findBinaries() finds only the requested major version", () =>
  withInstances(async (kit) => {
    const dir = await createBinDir(kit, { postgres: printsVersion("16.9"), initdb: printsVersion("16.9") });

    assertEquals((await findBinaries(dir, 16)).version, "16.9");
    await assertFails(
      () => findBinaries(dir, 17),
      "no_binaries",
      /No postgres and initdb binaries of version 17 .*Install PostgreSQL 17/,
    );
  }));

Deno.test("findBinaries() treats a dangling link as a missing program", () =>
  withInstances(async (kit) => {
    const dir = await createBinDir(kit, {});
    await Deno.remove(`${dir}/postgres`);
    await Deno.symlink("/nowhere/postgres", `${dir}/postgres`);

    await assertFails(() => findBinaries(dir), "no_binaries", /Install PostgreSQL/);
  }));

Deno.test("findBinaries() refuses a directory without PostgreSQL", async () => {
  await assertFails(() => findBinaries("/etc"), "no_binaries", /"\/etc"\. Install.*bin_dir/);
});

Deno.test("start() refuses an empty data directory", () =>
  withInstances(async (kit) => {
    const { instance, dataDir } = await kit.make("a");
    await Deno.mkdir(dataDir);

    await assertFails(() => instance.start(), "unreadable_data", /is empty: initialize or clone/);
  }));

Deno.test("a directory with unrelated files is neither initialized nor started", () =>
  withInstances(async (kit) => {
    const { instance, dataDir } = await kit.make("a");
    await Deno.mkdir(dataDir);
    await Deno.writeTextFile(`${dataDir}/letter.txt`, "dear");
    const message = /is not a PostgreSQL data directory\. Choose an empty/;

    await assertFails(() => instance.bootstrap.initialize(), "foreign_data", message);
    await assertFails(() => instance.start(), "unreadable_data", message);

    assertEquals(await Deno.readTextFile(`${dataDir}/letter.txt`), "dear");
  }));

Deno.test("initialize() refuses a directory that has a database", () =>
  withInstances(async (kit) => {
    const { instance } = await kit.initialized("a");

    await assertFails(
      () => instance.bootstrap.initialize(),
      "foreign_data",
      /already contains a database \(system identifier \d+\)\. Adopt/,
    );
  }));

/** Asserts that inspect() finds the data directory unusable, and returns the reason. */
async function whyUnusable({ instance }: TestInstance): Promise<string> {
  const state = await instance.data.inspect();
  assert(state.kind === "unusable", state.kind);
  return state.reason;
}

Deno.test("inspect() reports a pg_control with one wrong byte", () =>
  withInstances(async (kit) => {
    const server = await kit.initialized("a");
    const control = await Deno.readFile(`${server.dataDir}/global/pg_control`);
    // Any byte that the checksum covers would do.
    control[40] = 77;
    await Deno.writeFile(`${server.dataDir}/global/pg_control`, control);

    assertMatch(await whyUnusable(server), /pg_control.*checksum mismatch\. Clone/);
  }));

Deno.test("inspect() reports an empty pg_control", () =>
  withInstances(async (kit) => {
    const server = await kit.initialized("a");
    await Deno.truncate(`${server.dataDir}/global/pg_control`, 0);

    assertMatch(await whyUnusable(server), /too short \(0 bytes\)\. Clone/);
  }));

Deno.test("inspect() reports a missing pg_control", () =>
  withInstances(async (kit) => {
    const server = await kit.initialized("a");
    await Deno.remove(`${server.dataDir}/global/pg_control`);

    assertMatch(await whyUnusable(server), /global\/pg_control is missing/);
  }));

Deno.test("inspect() reports another major version before it looks at pg_control", () =>
  withInstances(async (kit) => {
    const server = await kit.initialized("a");
    await Deno.remove(`${server.dataDir}/global/pg_control`);
    await Deno.writeTextFile(`${server.dataDir}/PG_VERSION`, "13\n");

    assertMatch(await whyUnusable(server), /written by PostgreSQL 13.*pg_upgrade/);
  }));

Deno.test("inspect() reports a file in place of the data directory", () =>
  withInstances(async (kit) => {
    const server = await kit.make("a");
    await Deno.writeTextFile(server.dataDir, "a file");

    assertMatch(await whyUnusable(server), /cannot be read: not a directory/);
  }));

Deno.test("inspect() finds a data directory unusable only while it is unreadable", () =>
  withInstances(async (kit) => {
    const { instance, dataDir } = await kit.initialized("a");

    await Deno.chmod(dataDir, 0o000);
    const whileUnreadable = await instance.data.inspect();
    await Deno.chmod(dataDir, 0o700);
    const afterwards = await instance.data.inspect();

    assertEquals(whileUnreadable.kind, "unusable");
    assertEquals(afterwards.kind, "present");
  }));

Deno.test("start() leaves nothing running if its port is in use", () =>
  withInstances(async (kit) => {
    const { instance, port } = await kit.initialized("a");
    await instance.files.render(STANDALONE);
    using _listener = Deno.listen({ hostname: "127.0.0.1", port });

    await assertFails(() => instance.start(), "port_taken", INSTANCE.portTaken);

    assertEquals(instance.processes.isOccupied(), false);
  }));

Deno.test("start() reports PostgreSQL's error for an invalid parameter value", () =>
  withInstances(async (kit) => {
    const { instance } = await kit.initialized("a", { parameters: new Map([["shared_buffers", "much"]]) });

    await assertFails(() => instance.start(), "start_failed", /server\.log" ends with: .*shared_buffers/);
  }));

/** One misspelled parameter, and one valid one. */
const PARAMETERS_WITH_TYPO = new Map([["max_conections", "5"], ["work_mem", "5MB"]]);

Deno.test("start() applies the other parameters if one is unknown", () =>
  withInstances(async (kit) => {
    const { instance } = await kit.initialized("a", { parameters: PARAMETERS_WITH_TYPO });
    await instance.files.render(STANDALONE);

    await instance.start();

    assertEquals(await instance.query("show work_mem"), [{ work_mem: "5MB" }]);
  }));

Deno.test("an unknown parameter is logged only once, however often the configuration is loaded", () =>
  withInstances(async (kit) => {
    const { instance, log } = await kit.initialized("a", { parameters: PARAMETERS_WITH_TYPO });
    await instance.files.render(STANDALONE);

    await instance.start();
    // This restores pgraft's configuration files.
    await instance.keepClosed();
    await instance.reload();
    await instance.stop("fast");
    await instance.start();

    assertEquals(log.filter((line) => line.includes("max_conections")), [
      "warning: unknown_parameter_ignored (parameter: max_conections, " +
      "hint: Correct it in [postgresql.parameters], or with pgraft ctl config set.)",
    ]);
  }));

Deno.test("start() refuses to start twice", () =>
  withInstances(async (kit) => {
    const { instance } = await kit.primary("a");

    await assertFails(() => instance.start(), "already_running", /as process \d+: stop that server first/);
  }));

/** Starts a server with a pg_hba rule that reads its databases from the file `bases`. */
async function startWithIncludedFile(kit: InstanceKit): Promise<TestInstance> {
  const server = await kit.initialized("a", { hbaRules: [{ name: "mine", rule: "host @bases all all trust" }] });
  await Deno.writeTextFile(`${server.dataDir}/bases`, "postgres\n");
  await server.instance.files.render({ ...STANDALONE, hba: "open" });
  await server.instance.start();
  return server;
}

Deno.test("a pg_hba rule that includes an existing file is valid", () =>
  withInstances(async (kit) => {
    const { instance } = await startWithIncludedFile(kit);

    // Both return the error in pg_hba.conf, or null if there is none.
    assertEquals(await instance.reloadSettings(), null);
    assertEquals(await instance.status.findRulesFault({ timeoutMs: LIMIT_MS }), null);
  }));

Deno.test("every check of the pg_hba rules names an included file that has gone missing", () =>
  withInstances(async (kit) => {
    const { instance, dataDir } = await startWithIncludedFile(kit);

    await Deno.remove(`${dataDir}/bases`);

    await assertFails(() => instance.reload(), "bad_setting", /bases/);
    assertMatch(await instance.reloadSettings() ?? "", /bases/);
    assertMatch(await instance.status.findRulesFault({ timeoutMs: LIMIT_MS }) ?? "", /bases/);
  }));

Deno.test("initialize() leaves no data directory if the disk is full", () =>
  withInstances(async (kit) => {
    const dir = await createBinDir(kit, { initdb: 'echo "could not write: No space left on device" >&2; exit 1' });
    const { instance } = await kit.make("a", { binaries: { ...await findBinaries(null), dir } });

    await assertFails(() => instance.bootstrap.initialize(), "disk_full", /no space left on device.*Free disk space/);

    // Only the instance's run directory and the programs remain.
    assertEquals((await listNames(kit.root)).toSorted(), ["a.run", "bin"]);
  }));

Deno.test("initialize() leaves no database if it cannot create the replication role", () =>
  withInstances(async (kit) => {
    // PostgreSQL reserves role names that begin with pg_.
    const { instance } = await kit.make("a", { replicationUser: "pg_mine" });

    await assertFails(() => instance.bootstrap.initialize(), "command_failed", /role "pg_mine" failed.*reserved/);

    assertEquals(await instance.data.inspect(), { kind: "empty" });
  }));

Deno.test("clone() keeps the old data if the disk is too small", () =>
  withInstances(async (kit) => {
    const source = await kit.primary("a");
    const { instance } = await kit.initialized("b");
    // The source gets a sparse file that is 4 GB larger than the free space.
    const freeBytes = await instance.data.diskFreeBytes() ?? 0;
    await Deno.writeTextFile(`${source.dataDir}/huge`, "");
    await Deno.truncate(`${source.dataDir}/huge`, freeBytes + 4 * 1024 ** 3);

    await assertFails(() => instance.rejoin.clone(cloneFrom(source)), "disk_full", INSTANCE.tooLittleSpace);

    assertEquals((await instance.data.inspect()).kind, "present");
  }));

Deno.test("clone() refuses to replace a running server", () =>
  withInstances(async (kit) => {
    const server = await kit.primary("a");

    await assertFails(() => server.instance.rejoin.clone(cloneFrom(server)), "not_stopped", /Stop it before the clone/);
  }));

Deno.test("clone() refuses a source with another system identifier", () =>
  withInstances(async (kit) => {
    const options = { ...cloneFrom(await kit.primary("a")), systemId: "42" };
    const { instance } = await kit.make("b");

    await assertFails(() => instance.rejoin.clone(options), "foreign_data", /expected 42\. Check the address/);

    assertEquals(await instance.data.inspect(), { kind: "empty" });
  }));

Deno.test("clone() copies nothing if its signal is aborted", () =>
  withInstances(async (kit) => {
    const options = { ...cloneFrom(await kit.primary("a")), signal: AbortSignal.abort() };
    const { instance } = await kit.make("b");

    await assertFails(() => instance.rejoin.clone(options), "aborted", /was aborted/);

    assertEquals(await instance.data.inspect(), { kind: "empty" });
  }));

// createFillerHistory(n) makes the next promotion choose timeline n, by writing history files for those before it.
Deno.test("createFillerHistory() refuses to choose the current timeline for the next promotion", () =>
  withInstances(async (kit) => {
    const { instance } = await kit.primary("a");
    // The kit's primary has been promoted once.
    const currentTimeline = 2;

    await assertFails(
      () => instance.wal.createFillerHistory(currentTimeline),
      "bad_setting",
      /Cannot switch to timeline.*must be higher/,
    );
  }));

Deno.test("a data directory is refused only while its parent is read-only", () =>
  withInstances(async (kit) => {
    const parent = `${kit.root}/shut`;
    const createInstance = (): Promise<TestInstance> => kit.make("a", { dataDir: `${parent}/a` });

    await Deno.mkdir(parent, { mode: 0o500 });
    await assertFails(createInstance, "bad_directory", /cannot create directories in ".*\/shut"\. Run chown/);

    await Deno.chmod(parent, 0o700);
    const { instance } = await createInstance();
    assertEquals(await instance.data.inspect(), { kind: "empty" });
  }));

/**
 * Creates a run directory whose path is too long for a Unix socket. pgraft then puts the socket into `socketDir`, which
 * is named after a hash of that path, and does not exist yet.
 */
async function createLongRunDir(kit: InstanceKit): Promise<{ runDir: string; socketDir: string }> {
  const runDir = `${kit.root}/${"long/".repeat(20)}run`;
  await Deno.mkdir(runDir, { recursive: true });
  const socketDir = `/tmp/pgraft-${hash("sha256", runDir).slice(0, 16)}`;
  kit.defer(() => Deno.remove(socketDir, { recursive: true }));
  return { runDir, socketDir };
}

Deno.test("a server whose run directory is too long for a socket listens in /tmp", () =>
  withInstances(async (kit) => {
    const { runDir, socketDir } = await createLongRunDir(kit);

    const { instance } = await kit.primary("a", { runDir });

    const [row] = await instance.query<{ dirs: string }>("select current_setting('unix_socket_directories') as dirs");
    assert(row?.dirs.startsWith(`"${socketDir}"`), row?.dirs);
    assertEquals((await instance.status.probe({ timeoutMs: LIMIT_MS })).kind, "ok");
  }));

Deno.test("a symlink in place of the socket directory in /tmp is refused without being followed", () =>
  withInstances(async (kit) => {
    const { runDir, socketDir } = await createLongRunDir(kit);
    const target = `${kit.root}/target`;
    await Deno.mkdir(target, { mode: 0o755 });
    await Deno.symlink(target, socketDir);

    await assertFails(() => kit.make("a", { runDir }), "bad_directory", /owned by or accessible to another user/);

    const { mode } = await Deno.stat(target);
    // The target has kept the permissions with which it was created.
    assertEquals((mode ?? 0) & 0o777, 0o755);
  }));

Deno.test("a world-writable socket directory in /tmp is refused", () =>
  withInstances(async (kit) => {
    const { runDir, socketDir } = await createLongRunDir(kit);
    await Deno.mkdir(socketDir);
    await Deno.chmod(socketDir, 0o777);

    await assertFails(() => kit.make("a", { runDir }), "bad_directory", /owned by or accessible to another user/);
  }));
