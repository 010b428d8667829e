import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import {
  cloneFrom,
  type InstanceKit,
  LIMIT_MS,
  STANDALONE,
  type TestInstance,
  withKit,
} from "../kits/pg/instance/instance_kit.ts";
import { findBinaries } from "../../pg/instance/host/binaries.ts";
import { InstanceError, type InstanceErrorCode } from "../../pg/instance/host/errors.ts";
import { INSTANCE } from "../wording/patterns/instance.ts";

async function refuses(code: InstanceErrorCode, words: RegExp, run: () => Promise<unknown>): Promise<void> {
  const error = await assertRejects(run, InstanceError);
  assertEquals([error.code, words.test(error.message)], [code, true], error.message);
  assert(!error.message.includes("et-9f3"));
  assert(!error.message.endsWith("."));
}

/** A directory of programs: the real ones, but for those that are given as scripts. */
async function programs(kit: InstanceKit, scripts: Record<string, string>): Promise<string> {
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

const says = (version: string): string => `echo "postgres (PostgreSQL) ${version}"`;

Deno.test("findBinaries() refuses a version it does not know", () =>
  withKit(async (kit) => {
    const dir = await programs(kit, { postgres: says("13.9"), initdb: says("13.9") });
    await refuses("bad_version", /13\.9.*14 to 19\. Install/, () => findBinaries(dir));
  }));

Deno.test("findBinaries() refuses programs of two versions", () =>
  withKit(async (kit) => {
    const dir = await programs(kit, { postgres: says("16.9"), initdb: says("16.8") });
    await refuses("bad_version", /16\.9.*16\.8\. Install both/, () => findBinaries(dir));
  }));

Deno.test("findBinaries() ignores dangling links and other versions", () =>
  withKit(async (kit) => {
    const dir = await programs(kit, { postgres: says("16.9"), initdb: says("16.9") });
    assertEquals((await findBinaries(dir, 16)).version, "16.9");
    await refuses("no_binaries", /No postgres and initdb binaries of version 17 .*Install PostgreSQL 17/, () =>
      findBinaries(dir, 17));
    await Deno.remove(`${dir}/postgres`);
    await Deno.symlink("/nowhere/postgres", `${dir}/postgres`);
    await refuses("no_binaries", /Install PostgreSQL/, () =>
      findBinaries(dir));
  }));

Deno.test("findBinaries() refuses a directory without PostgreSQL", () =>
  refuses("no_binaries", /"\/etc"\. Install.*bin_dir/, () => findBinaries("/etc")));

Deno.test("initialize() and start() refuse a directory with something else in it", () =>
  withKit(async (kit) => {
    const { instance, dataDir } = await kit.make("a");
    await Deno.mkdir(dataDir);
    await refuses("unreadable_data", /is empty: initialize or clone/, () => instance.start());
    await Deno.writeTextFile(`${dataDir}/letter.txt`, "dear");
    const words = /is not a PostgreSQL data directory\. Choose an empty/;
    await refuses("foreign_data", words, () => instance.bootstrap.initialize());
    await refuses("unreadable_data", words, () => instance.start());
    assertEquals(await Deno.readTextFile(`${dataDir}/letter.txt`), "dear");
  }));

Deno.test("inspect() says why data cannot be used", () =>
  withKit(async (kit) => {
    const { instance, dataDir } = await kit.initialized("a");
    const why = async (): Promise<string> => {
      const state = await instance.data.inspect();
      return state.kind === "unusable" ? state.reason : state.kind;
    };
    await refuses("foreign_data", /already contains a database \(system identifier \d+\)\. Adopt/, () =>
      instance.bootstrap.initialize());
    const control = await Deno.readFile(`${dataDir}/global/pg_control`);
    await Deno.writeFile(`${dataDir}/global/pg_control`, control.with(40, 77));
    assert(/pg_control.*checksum mismatch\. Clone/.test(await why()), await why());
    await Deno.truncate(`${dataDir}/global/pg_control`, 0);
    assert(/too short \(0 bytes\)\. Clone/.test(await why()), await why());
    await Deno.remove(`${dataDir}/global/pg_control`);
    assert(/global\/pg_control is missing/.test(await why()), await why());
    await Deno.writeTextFile(`${dataDir}/PG_VERSION`, "13\n");
    assert(/written by PostgreSQL 13.*pg_upgrade/.test(await why()), await why());
    await Deno.remove(dataDir, { recursive: true });
    await Deno.writeTextFile(dataDir, "a file");
    assert(/cannot be read: not a directory/.test(await why()), await why());
  }));

Deno.test("start() says that the port is taken, and leaves nothing running", () =>
  withKit(async (kit) => {
    const { instance, port } = await kit.initialized("a");
    const listener = Deno.listen({ hostname: "127.0.0.1", port });
    kit.defer(() => listener.close());
    await instance.files.render(STANDALONE);
    await refuses("port_taken", INSTANCE.portTaken, () => instance.start());
    assertEquals(instance.processes.isOccupied(), false);
  }));

Deno.test("start() reports PostgreSQL's error for a wrong parameter", () =>
  withKit(async (kit) => {
    const { instance } = await kit.initialized("a", { parameters: new Map([["shared_buffers", "much"]]) });
    await refuses("start_failed", /server\.log" ends with: .*shared_buffers/, () => instance.start());
  }));

Deno.test("start() leaves out a parameter that PostgreSQL does not know, and says so once", () =>
  withKit(async (kit) => {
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
  withKit(async (kit) => {
    const { instance } = await kit.primary("a");
    await refuses("already_running", /as process \d+: stop that server first/, () => instance.start());
  }));

Deno.test("reload() says that a pg_hba rule can't be read any more, and the former rules stay", () =>
  withKit(async (kit) => {
    const { instance, dataDir } = await kit.initialized("a", {
      hbaRules: [{ name: "mine", rule: "host @bases all all trust" }],
    });
    const bases = `${dataDir}/bases`;
    await Deno.writeTextFile(bases, "postgres\n");
    await instance.files.render({ ...STANDALONE, hba: "open" });
    await instance.start();
    assertEquals(await instance.reloadSettings(), null);
    assertEquals(await instance.status.findRulesFault({ timeoutMs: LIMIT_MS }), null);
    await Deno.remove(bases);
    const why = /bases/;
    await refuses("bad_setting", why, () => instance.reload());
    assertMatch(await instance.reloadSettings() ?? "", why);
    const fault = await instance.status.findRulesFault({ timeoutMs: LIMIT_MS });
    assertMatch(fault ?? "", why);
  }));

Deno.test("initialize() says that the disk is full, and leaves nothing", () =>
  withKit(async (kit) => {
    const dir = await programs(kit, { initdb: 'echo "could not write: No space left on device" >&2; exit 1' });
    const binaries = { ...await findBinaries(null), dir };
    const { instance } = await kit.make("a", { binaries });
    await refuses("disk_full", /no space left on device.*Free disk space/, () => instance.bootstrap.initialize());
    const names = (await Array.fromAsync(Deno.readDir(kit.root))).map(({ name }) => name);
    assertEquals(names.toSorted(), ["a.run", "bin"]);
  }));

Deno.test("initialize() that fails at the role says why, without the password", () =>
  withKit(async (kit) => {
    const { instance } = await kit.make("a", { replicationUser: "pg_mine" });
    await refuses("command_failed", /role "pg_mine" failed.*reserved/, () => instance.bootstrap.initialize());
    assertEquals(await instance.data.inspect(), { kind: "empty" });
  }));

Deno.test("clone() ends at once when the copy cannot fit, and leaves the former data", () =>
  withKit(async (kit) => {
    const source = await kit.primary("a");
    const { instance } = await kit.initialized("b");
    // A sparse file, larger than the disk.
    await Deno.writeTextFile(source.instance.data.file("huge"), "");
    await Deno.truncate(source.instance.data.file("huge"), (await instance.data.diskFreeBytes() ?? 0) + 2 ** 32);
    await refuses("disk_full", INSTANCE.tooLittleSpace, () => instance.rejoin.clone(cloneFrom(source)));
    assertEquals((await instance.data.inspect()).kind, "present");
  }));

Deno.test("clone() refuses a source of another cluster, a running server and an aborted signal", () =>
  withKit(async (kit) => {
    const a = await kit.primary("a");
    const b = await kit.make("b");
    const options = cloneFrom(a);
    await refuses("not_stopped", /Stop it before the clone/, () => a.instance.rejoin.clone(options));
    await refuses(
      "foreign_data",
      /expected 42\. Check the address/,
      () => b.instance.rejoin.clone({ ...options, systemId: "42" }),
    );
    await refuses(
      "aborted",
      /was aborted/,
      () => b.instance.rejoin.clone({ ...options, signal: AbortSignal.abort() }),
    );
    assertEquals(await b.instance.data.inspect(), { kind: "empty" });
    await refuses(
      "bad_setting",
      /Cannot switch to timeline.*must be higher/,
      () => a.instance.wal.createFillerHistory(2),
    );
  }));

Deno.test("a data directory that could not be replaced is refused, and an unreadable one is unusable", () =>
  withKit(async (kit) => {
    const parent = `${kit.root}/shut`;
    await Deno.mkdir(parent, { mode: 0o500 });
    const make = (): Promise<TestInstance> => kit.make("a", { dataDir: `${parent}/a` });
    await refuses("bad_directory", /cannot create directories in ".*\/shut"\. Run chown/, make);
    await Deno.chmod(parent, 0o700);
    const { instance } = await make();
    assertEquals(await instance.data.inspect(), { kind: "empty" });

    const { instance: other, dataDir } = await kit.initialized("b");
    await Deno.chmod(dataDir, 0);
    assertEquals((await other.data.inspect()).kind, "unusable");
    await Deno.chmod(dataDir, 0o700);
    assertEquals((await other.data.inspect()).kind, "present");
  }));

Deno.test("a socket directory in /tmp that another user has created is not used", () =>
  withKit(async (kit) => {
    const runDir = `${kit.root}/${"long/".repeat(20)}run`;
    await Deno.mkdir(runDir, { recursive: true });
    const name = new Uint8Array(await crypto.subtle.digest("SHA-256", new TextEncoder().encode(runDir))).slice(0, 8)
      .toHex();
    const trap = `/tmp/pgraft-${name}`;
    const target = `${kit.root}/target`;
    await Deno.mkdir(target, { mode: 0o755 });
    await Deno.symlink(target, trap);
    kit.defer(() => Deno.remove(trap));
    const refused = (): Promise<void> =>
      refuses("bad_directory", /owned by or accessible to another user/, () => kit.make("a", { runDir }));
    await refused();
    assertEquals(((await Deno.stat(target)).mode ?? 0) & 0o777, 0o755);
    await Deno.remove(trap);
    await Deno.mkdir(trap);
    await Deno.chmod(trap, 0o777);
    await refused();
  }));

Deno.test("a run directory whose name is too long for a socket works", () =>
  withKit(async (kit) => {
    const runDir = `${kit.root}/${"long/".repeat(20)}run`;
    await Deno.mkdir(`${kit.root}/${"long/".repeat(20)}`, { recursive: true });
    const { instance } = await kit.primary("a", { runDir });
    const [row] = await instance.query<{ dirs: string }>("select current_setting('unix_socket_directories') as dirs");
    const dir = /^"([^"]+)"/.exec(row?.dirs ?? "")?.[1] ?? "";
    assert(dir.startsWith("/tmp/pgraft-"), dir);
    kit.defer(() => Deno.remove(dir, { recursive: true }));
    assertEquals((await instance.status.probe({ timeoutMs: LIMIT_MS })).kind, "ok");
  }));
