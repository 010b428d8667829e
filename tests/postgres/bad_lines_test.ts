/**
 * Tests that pgraft comments out the lines of the configuration files that PostgreSQL cannot parse. One such line would
 * otherwise block every reload, and with it a failover.
 *
 * @module
 */
import { assertEquals, assertMatch, assertRejects } from "@std/assert";
import { join } from "node:path";
import {
  type InstanceKit,
  LIMIT_MS,
  readRows,
  STANDALONE,
  type TestInstance,
  withInstances,
  writeRow,
} from "../kits/pg/instance/instance_kit.ts";
import { InstanceError } from "../../pg/instance/host/errors.ts";

const LIMIT = { timeoutMs: LIMIT_MS };

const SYNTAX_ERROR = "work_mem = = 3";
const UNKNOWN_PARAMETER = "wrk_mem = '4MB'";
const MISSING_INCLUDE = "include 'nothing.conf'";
const VALID_LINE = "maintenance_work_mem = '13MB'";

async function append(server: TestInstance, name: string, lines: string[]): Promise<void> {
  const path = join(server.dataDir, name);
  await Deno.writeTextFile(path, `${lines.join("\n")}\n`, { append: true });
}

/** pgraft disables a line by putting `# pgraft: ` in front of it. */
async function commentedOutLines(server: TestInstance, name: string): Promise<string[]> {
  const text = await Deno.readTextFile(join(server.dataDir, name));
  return text.split("\n").filter((line) => line.startsWith("# pgraft: "));
}

function warnings({ log }: TestInstance): string[] {
  return log.filter((line) => line.startsWith("warning: "));
}

/** Starts a standby, and then adds three invalid lines to its postgresql.conf and one to its postgresql.auto.conf. */
async function startStandbyWithMistakes(kit: InstanceKit): Promise<TestInstance> {
  const standby = await kit.standby("b", await kit.primary("a"));
  // PostgreSQL needs three passes to report these, since it stops at some errors.
  await append(standby, "postgresql.conf", [SYNTAX_ERROR, UNKNOWN_PARAMETER, MISSING_INCLUDE, VALID_LINE]);
  await append(standby, "postgresql.auto.conf", ["nonsense"]);
  return standby;
}

/** Reloads a standby with the `STANDALONE` settings, which have no upstream, as a failover does. */
async function detach({ instance }: TestInstance): Promise<void> {
  await instance.files.render(STANDALONE);
  const hbaError = await instance.reloadSettings(LIMIT);
  assertEquals(hbaError, null);
}

// A failover must disconnect each standby before it compares their WAL (rule R12 in docs/internals/rules.md).
Deno.test("a standby is detached from its upstream despite invalid lines", () =>
  withInstances(async (kit) => {
    const standby = await startStandbyWithMistakes(kit);

    await detach(standby);

    assertEquals(await standby.instance.query("show primary_conninfo"), [{ primary_conninfo: "" }]);
  }));

Deno.test("a reload applies a valid line that follows invalid ones", () =>
  withInstances(async (kit) => {
    const standby = await startStandbyWithMistakes(kit);

    await detach(standby);

    // VALID_LINE comes after the three invalid lines.
    assertEquals(await standby.instance.query("show maintenance_work_mem"), [{ maintenance_work_mem: "13MB" }]);
  }));

Deno.test("a reload comments out each invalid line, with a warning", () =>
  withInstances(async (kit) => {
    const standby = await startStandbyWithMistakes(kit);

    await detach(standby);

    // postgresql.conf has SYNTAX_ERROR, UNKNOWN_PARAMETER and MISSING_INCLUDE. postgresql.auto.conf has "nonsense".
    const commentedOut = await commentedOutLines(standby, "postgresql.conf");
    assertEquals(commentedOut.length, 3);
    assertMatch(commentedOut[0] ?? "", /: work_mem = = 3$/);
    assertEquals((await commentedOutLines(standby, "postgresql.auto.conf")).length, 1);
    assertEquals(warnings(standby).length, 4);
  }));

Deno.test("a corrected file keeps its mode and owner", () =>
  withInstances(async (kit) => {
    const standby = await startStandbyWithMistakes(kit);
    const path = join(standby.dataDir, "postgresql.conf");
    const before = await Deno.stat(path);

    await detach(standby);

    const after = await Deno.stat(path);
    assertEquals(after.mode, before.mode);
    assertEquals(after.uid, before.uid);
  }));

Deno.test("a reload fails on an invalid included file that PostgreSQL's user may not write", () =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a");
    const directory = join(kit.root, "others");
    const path = join(directory, "others.conf");
    await Deno.mkdir(directory);
    await Deno.writeTextFile(path, "root:x:0\n", { mode: 0o400 });
    await Deno.chmod(directory, 0o500);
    kit.defer(() => Deno.chmod(directory, 0o700));
    await append(primary, "postgresql.conf", [`include '${path}'`]);

    const error = await assertRejects(() => primary.instance.reload(LIMIT), InstanceError);

    assertEquals(error.code, "bad_setting");
    assertMatch(error.message, /line 1 of ".*others\.conf".*Correct the file$/);
    assertEquals(await Deno.readTextFile(path), "root:x:0\n");
  }));

Deno.test("a server starts after commenting out the invalid lines in postgresql.conf", () =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a");
    await writeRow(primary, 1);
    await primary.instance.stop("fast");
    await append(primary, "postgresql.conf", [SYNTAX_ERROR, UNKNOWN_PARAMETER, VALID_LINE]);

    await primary.instance.start(LIMIT);

    assertEquals(await readRows(primary), [1]);
    assertEquals((await commentedOutLines(primary, "postgresql.conf")).length, 2);
    assertEquals(warnings(primary).length, 2);
  }));

// Clients can forge lines in the server log, so pgraft must not take the locations of invalid lines from it.
Deno.test("a forged syntax error in the server log changes no file", () =>
  withInstances(async (kit) => {
    // Nothing but pgraft's own check protects this file.
    const path = join(kit.root, "others.conf");
    await Deno.writeTextFile(path, "work_mem = '4MB'\n");
    await Deno.chmod(path, 0o666);
    await Deno.chmod(kit.root, 0o777);
    // PostgreSQL quotes an invalid value in its log.
    const forgedLogLine = `LOG:  syntax error in file "${path}" line 1`;
    const { instance } = await kit.initialized("a", { parameters: new Map([["shared_buffers", forgedLogLine]]) });
    await instance.files.render(STANDALONE);

    const error = await assertRejects(() => instance.start(LIMIT), InstanceError);

    assertEquals(error.code, "start_failed");
    assertEquals(await Deno.readTextFile(path), "work_mem = '4MB'\n");
  }));
