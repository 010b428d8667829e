/**
 * Tests that pgraft comments out the lines of the configuration files that PostgreSQL cannot parse. One such line would
 * otherwise block every reload, and with it a failover.
 *
 * @module
 */
import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { join } from "node:path";
import { LIMIT_MS, readRows, STANDALONE, type TestInstance, withInstances } from "../kits/pg/instance/instance_kit.ts";
import { InstanceError } from "../../pg/instance/host/errors.ts";

const LIMIT = { timeoutMs: LIMIT_MS };

/** Three invalid lines and a valid one. PostgreSQL needs three passes to report them, since it stops at some errors. */
const MISTAKES = ["work_mem = = 3", "wrk_mem = '4MB'", "include 'nothing.conf'", "maintenance_work_mem = '13MB'"];

async function append(server: TestInstance, name: string, lines: string[]): Promise<void> {
  const path = join(server.dataDir, name);
  await Deno.writeTextFile(path, `${lines.join("\n")}\n`, { append: true });
}

async function commentedOutLines(server: TestInstance, name: string): Promise<string[]> {
  const text = await Deno.readTextFile(join(server.dataDir, name));
  return text.split("\n").filter((line) => line.startsWith("# pgraft: "));
}

function warnings({ log }: TestInstance): string[] {
  return log.filter((line) => line.startsWith("warning: "));
}

Deno.test("a standby is detached from its upstream despite invalid lines in its configuration files (R12)", () =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a");
    const standby = await kit.standby("b", primary);
    const path = join(standby.dataDir, "postgresql.conf");
    const before = await Deno.stat(path);
    await append(standby, "postgresql.conf", MISTAKES);
    await append(standby, "postgresql.auto.conf", ["nonsense"]);

    await standby.instance.files.render(STANDALONE);
    assertEquals(await standby.instance.reloadSettings(LIMIT), null);

    const shown = await standby.instance.query<{ conninfo: string; memory: string }>(
      `select current_setting('primary_conninfo') as conninfo,
              current_setting('maintenance_work_mem') as memory`,
    );
    assertEquals(shown, [{ conninfo: "", memory: "13MB" }]);

    // Each invalid line is commented out and logged, and the file keeps its mode and owner.
    const commentedOut = await commentedOutLines(standby, "postgresql.conf");
    assertEquals(commentedOut.length, 3);
    assert(commentedOut[0]?.endsWith(": work_mem = = 3"), commentedOut[0]);
    assertEquals((await commentedOutLines(standby, "postgresql.auto.conf")).length, 1);
    assertEquals(warnings(standby).length, 4);
    const after = await Deno.stat(path);
    assertEquals([after.mode, after.uid], [before.mode, before.uid]);
  }));

Deno.test("an invalid included file that PostgreSQL's user cannot write is reported and left unchanged", () =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a");
    const directory = join(kit.root, "others");
    const path = join(directory, "others.conf");
    await Deno.mkdir(directory);
    await Deno.writeTextFile(path, "root:x:0\n", { mode: 0o400 });
    await Deno.chmod(directory, 0o500);
    await append(primary, "postgresql.conf", [`include '${path}'`]);

    const error = await assertRejects(() => primary.instance.reload(LIMIT), InstanceError);
    assertEquals(error.code, "bad_setting");
    assertMatch(error.message, /line 1 of ".*others\.conf".*Correct the file$/);
    assertEquals(await Deno.readTextFile(path), "root:x:0\n");
    await Deno.chmod(directory, 0o700);
  }));

Deno.test("a server starts despite invalid lines in postgresql.conf", () =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a");
    await primary.instance.query("create table public.t (id int)");
    await primary.instance.stop("fast");
    const mistakes = MISTAKES.filter((line) => !line.startsWith("include"));
    await append(primary, "postgresql.conf", mistakes);

    await primary.instance.start(LIMIT);
    assertEquals(await readRows(primary), []);
    assertEquals((await commentedOutLines(primary, "postgresql.conf")).length, 2);
    assertEquals(warnings(primary).length, 2);
  }));

Deno.test("a forged syntax error in the server log changes no file", () =>
  withInstances(async (kit) => {
    const path = join(kit.root, "others.conf");
    const forgedLogLine = `LOG:  syntax error in file "${path}" line 1`;
    await Deno.writeTextFile(path, "work_mem = '4MB'\n", { mode: 0o666 });
    await Deno.chmod(path, 0o666);
    await Deno.chmod(kit.root, 0o777);

    // PostgreSQL quotes an invalid value in its log.
    const primary = await kit.initialized("a", { parameters: new Map([["shared_buffers", forgedLogLine]]) });
    await primary.instance.files.render(STANDALONE);

    const error = await assertRejects(() => primary.instance.start(LIMIT), InstanceError);
    assertEquals(error.code, "start_failed");
    assertEquals(await Deno.readTextFile(path), "work_mem = '4MB'\n");
  }));
