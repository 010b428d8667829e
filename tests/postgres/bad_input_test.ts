/**
 * Tests the errors of a PostgreSQL instance for wrong binaries, directories and settings.
 *
 * @module
 */
import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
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

/** Asserts the error's code and message, and that the message has no password and no final period. */
async function assertFailsWith(code: InstanceErrorCode, pattern: RegExp, run: () => Promise<unknown>): Promise<void> {
  const error = await assertRejects(run, InstanceError);
  assertEquals([error.code, pattern.test(error.message)], [code, true], error.message);
  // This is the end of the kit's password.
  assert(!error.message.includes("et-9f3"));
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
    await assertFailsWith("bad_version", /13\.9.*14 to 19\. Install/, () => findBinaries(dir));
  }));

Deno.test("findBinaries() rejects programs of different versions", () =>
  withInstances(async (kit) => {
    const dir = await createBinDir(kit, { postgres: printsVersion("16.9"), initdb: printsVersion("16.8") });
    await assertFailsWith("bad_version", /16\.9.*16\.8\. Install both/, () => findBinaries(dir));
  }));

Deno.test("findBinaries() ignores dangling links and other versions", () =>
  withInstances(async (kit) => {
    const dir = await createBinDir(kit, { postgres: printsVersion("16.9"), initdb: printsVersion("16.9") });

    assertEquals((await findBinaries(dir, 16)).version, "16.9");
    await assertFailsWith("no_binaries", /No postgres and initdb binaries of version 17 .*Install PostgreSQL 17/, () =>
      findBinaries(dir, 17));

    await Deno.remove(`${dir}/postgres`);
    await Deno.symlink("/nowhere/postgres", `${dir}/postgres`);
    await assertFailsWith("no_binaries", /Install PostgreSQL/, () =>
      findBinaries(dir));
  }));

Deno.test("findBinaries() refuses a directory without PostgreSQL", () =>
  assertFailsWith("no_binaries", /"\/etc"\. Install.*bin_dir/, () => findBinaries("/etc")));

Deno.test("initialize() and start() refuse a directory with unrelated files", () =>
  withInstances(async (kit) => {
    const { instance, dataDir } = await kit.make("a");
    await Deno.mkdir(dataDir);
    await assertFailsWith("unreadable_data", /is empty: initialize or clone/, () => instance.start());

    await Deno.writeTextFile(`${dataDir}/letter.txt`, "dear");
    const pattern = /is not a PostgreSQL data directory\. Choose an empty/;
    await assertFailsWith("foreign_data", pattern, () => instance.bootstrap.initialize());
    await assertFailsWith("unreadable_data", pattern, () => instance.start());
    assertEquals(await Deno.readTextFile(`${dataDir}/letter.txt`), "dear");
  }));

Deno.test("inspect() explains why a data directory is unusable", () =>
  withInstances(async (kit) => {
    const { instance, dataDir } = await kit.initialized("a");
    const unusableReason = async (): Promise<string> => {
      const state = await instance.data.inspect();
      return state.kind === "unusable" ? state.reason : state.kind;
    };

    await assertFailsWith("foreign_data", /already contains a database \(system identifier \d+\)\. Adopt/, () =>
      instance.bootstrap.initialize());

    // Damage the directory step by step, beginning with one byte of pg_control.
    const control = await Deno.readFile(`${dataDir}/global/pg_control`);
    await Deno.writeFile(`${dataDir}/global/pg_control`, control.with(40, 77));
    assert(/pg_control.*checksum mismatch\. Clone/.test(await unusableReason()), await unusableReason());

    await Deno.truncate(`${dataDir}/global/pg_control`, 0);
    assert(/too short \(0 bytes\)\. Clone/.test(await unusableReason()), await unusableReason());

    await Deno.remove(`${dataDir}/global/pg_control`);
    assert(/global\/pg_control is missing/.test(await unusableReason()), await unusableReason());

    await Deno.writeTextFile(`${dataDir}/PG_VERSION`, "13\n");
    assert(/written by PostgreSQL 13.*pg_upgrade/.test(await unusableReason()), await unusableReason());

    await Deno.remove(dataDir, { recursive: true });
    await Deno.writeTextFile(dataDir, "a file");
    assert(/cannot be read: not a directory/.test(await unusableReason()), await unusableReason());
  }));

Deno.test("start() reports a port in use, and leaves nothing running", () =>
  withInstances(async (kit) => {
    const { instance, port } = await kit.initialized("a");
    const listener = Deno.listen({ hostname: "127.0.0.1", port });
    kit.defer(() => listener.close());
    await instance.files.render(STANDALONE);

    await assertFailsWith("port_taken", INSTANCE.portTaken, () => instance.start());
    assertEquals(instance.processes.isOccupied(), false);
  }));

Deno.test("start() reports PostgreSQL's error for an invalid parameter value", () =>
  withInstances(async (kit) => {
    const { instance } = await kit.initialized("a", { parameters: new Map([["shared_buffers", "much"]]) });
    await assertFailsWith("start_failed", /server\.log" ends with: .*shared_buffers/, () => instance.start());
  }));

Deno.test("start() ignores an unknown parameter, and warns only once", () =>
  withInstances(async (kit) => {
    const { instance, log } = await kit.initialized("a", {
      parameters: new Map([["max_conections", "5"], ["work_mem", "5MB"]]),
    });
    await instance.files.render(STANDALONE);

    await instance.start();
    await instance.keepClosed();
    assertEquals(await instance.reloadSettings(), null);
    await instance.stop("fast");
    await instance.start();

    const rows = await instance.query<{ work_mem: string }>("show work_mem");
    assertEquals(rows, [{ work_mem: "5MB" }]);
    assertEquals(log.filter((line) => line.includes("max_conections")), [
      "warning: unknown_parameter_ignored (parameter: max_conections, " +
      "hint: Correct it in [postgresql.parameters], or with pgraft ctl config set.)",
    ]);
  }));

Deno.test("start() refuses to start twice", () =>
  withInstances(async (kit) => {
    const { instance } = await kit.primary("a");
    await assertFailsWith("already_running", /as process \d+: stop that server first/, () => instance.start());
  }));

Deno.test("reload() reports a pg_hba.conf rule whose included file is missing", () =>
  withInstances(async (kit) => {
    const { instance, dataDir } = await kit.initialized("a", {
      hbaRules: [{ name: "mine", rule: "host @bases all all trust" }],
    });
    const databaseList = `${dataDir}/bases`;
    await Deno.writeTextFile(databaseList, "postgres\n");
    await instance.files.render({ ...STANDALONE, hba: "open" });
    await instance.start();
    assertEquals(await instance.reloadSettings(), null);
    assertEquals(await instance.status.findRulesFault({ timeoutMs: LIMIT_MS }), null);

    await Deno.remove(databaseList);
    const missingFile = /bases/;
    await assertFailsWith("bad_setting", missingFile, () => instance.reload());
    assertMatch(await instance.reloadSettings() ?? "", missingFile);
    const fault = await instance.status.findRulesFault({ timeoutMs: LIMIT_MS });
    assertMatch(fault ?? "", missingFile);
  }));

Deno.test("initialize() reports a full disk, and leaves no data directory", () =>
  withInstances(async (kit) => {
    const dir = await createBinDir(kit, { initdb: 'echo "could not write: No space left on device" >&2; exit 1' });
    const binaries = { ...await findBinaries(null), dir };
    const { instance } = await kit.make("a", { binaries });

    await assertFailsWith(
      "disk_full",
      /no space left on device.*Free disk space/,
      () => instance.bootstrap.initialize(),
    );
    const names = (await Array.fromAsync(Deno.readDir(kit.root))).map(({ name }) => name);
    assertEquals(names.toSorted(), ["a.run", "bin"]);
  }));

Deno.test("initialize() reports a failure to create the replication role, without its password", () =>
  withInstances(async (kit) => {
    const { instance } = await kit.make("a", { replicationUser: "pg_mine" });

    // PostgreSQL reserves role names that begin with pg_.
    await assertFailsWith("command_failed", /role "pg_mine" failed.*reserved/, () => instance.bootstrap.initialize());
    assertEquals(await instance.data.inspect(), { kind: "empty" });
  }));

Deno.test("clone() fails at once if the disk is too small, and keeps the old data", () =>
  withInstances(async (kit) => {
    const source = await kit.primary("a");
    const { instance } = await kit.initialized("b");
    // A sparse file, larger than the disk.
    await Deno.writeTextFile(source.instance.data.file("huge"), "");
    await Deno.truncate(source.instance.data.file("huge"), (await instance.data.diskFreeBytes() ?? 0) + 2 ** 32);

    await assertFailsWith("disk_full", INSTANCE.tooLittleSpace, () => instance.rejoin.clone(cloneFrom(source)));
    assertEquals((await instance.data.inspect()).kind, "present");
  }));

Deno.test("clone() refuses a running server, a source of another cluster and an aborted signal", () =>
  withInstances(async (kit) => {
    const a = await kit.primary("a");
    const b = await kit.make("b");
    const options = cloneFrom(a);

    await assertFailsWith("not_stopped", /Stop it before the clone/, () => a.instance.rejoin.clone(options));
    await assertFailsWith(
      "foreign_data",
      /expected 42\. Check the address/,
      () => b.instance.rejoin.clone({ ...options, systemId: "42" }),
    );
    await assertFailsWith(
      "aborted",
      /was aborted/,
      () => b.instance.rejoin.clone({ ...options, signal: AbortSignal.abort() }),
    );
    assertEquals(await b.instance.data.inspect(), { kind: "empty" });

    // The primary is on timeline 2 already.
    await assertFailsWith(
      "bad_setting",
      /Cannot switch to timeline.*must be higher/,
      () => a.instance.wal.createFillerHistory(2),
    );
  }));

Deno.test("a data directory is refused if its parent is read-only, and is unusable while it is unreadable", () =>
  withInstances(async (kit) => {
    const parent = `${kit.root}/shut`;
    await Deno.mkdir(parent, { mode: 0o500 });
    const createInstance = (): Promise<TestInstance> => kit.make("a", { dataDir: `${parent}/a` });
    await assertFailsWith("bad_directory", /cannot create directories in ".*\/shut"\. Run chown/, createInstance);

    await Deno.chmod(parent, 0o700);
    const { instance } = await createInstance();
    assertEquals(await instance.data.inspect(), { kind: "empty" });

    const { instance: other, dataDir } = await kit.initialized("b");
    await Deno.chmod(dataDir, 0);
    assertEquals((await other.data.inspect()).kind, "unusable");
    await Deno.chmod(dataDir, 0o700);
    assertEquals((await other.data.inspect()).kind, "present");
  }));

Deno.test("a socket directory in /tmp that another user has created is not used", () =>
  withInstances(async (kit) => {
    // This path is too long for a socket, so pgraft uses a directory in /tmp that is named after its hash.
    const runDir = `${kit.root}/${"long/".repeat(20)}run`;
    await Deno.mkdir(runDir, { recursive: true });
    const digest = new Uint8Array(await crypto.subtle.digest("SHA-256", new TextEncoder().encode(runDir)));
    const name = digest.slice(0, 8).toHex();
    const socketDir = `/tmp/pgraft-${name}`;

    // A symlink at that path is refused, and its target is not changed.
    const target = `${kit.root}/target`;
    await Deno.mkdir(target, { mode: 0o755 });
    await Deno.symlink(target, socketDir);
    kit.defer(() => Deno.remove(socketDir));
    const refused = (): Promise<void> =>
      assertFailsWith("bad_directory", /owned by or accessible to another user/, () => kit.make("a", { runDir }));
    await refused();
    assertEquals(((await Deno.stat(target)).mode ?? 0) & 0o777, 0o755);

    // So is a world-writable directory.
    await Deno.remove(socketDir);
    await Deno.mkdir(socketDir);
    await Deno.chmod(socketDir, 0o777);
    await refused();
  }));

Deno.test("a run directory whose path is too long for a socket gets a socket directory in /tmp", () =>
  withInstances(async (kit) => {
    const runDir = `${kit.root}/${"long/".repeat(20)}run`;
    await Deno.mkdir(`${kit.root}/${"long/".repeat(20)}`, { recursive: true });
    const { instance } = await kit.primary("a", { runDir });

    const [row] = await instance.query<{ dirs: string }>("select current_setting('unix_socket_directories') as dirs");
    const dir = /^"([^"]+)"/.exec(row?.dirs ?? "")?.[1] ?? "";
    assert(dir.startsWith("/tmp/pgraft-"), dir);
    kit.defer(() => Deno.remove(dir, { recursive: true }));
    assertEquals((await instance.status.probe({ timeoutMs: LIMIT_MS })).kind, "ok");
  }));
