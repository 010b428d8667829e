/**
 * Tests how pgraft asks PostgreSQL whether a parameter's value is valid.
 *
 * @module
 */
import { assertEquals, assertMatch, assertNotMatch } from "@std/assert";
import { join } from "node:path";
import { type InstanceKit, PROGRAMS, type TestInstance, withInstances } from "../kits/pg/instance/instance_kit.ts";

/** Returns PostgreSQL's error, or null if the value is valid. */
function check({ instance }: TestInstance, name: string, value: string): Promise<string | null> {
  return instance.files.parameters.check(new Map([[name, value]]));
}

/** Creates an instance whose `postgres` is a wrapper that appends its arguments to `logFile`. */
async function createLoggedInstance(kit: InstanceKit, logFile: string): Promise<TestInstance> {
  const dir = join(kit.root, "bin");
  const wrapper = `#!/bin/sh\necho "$@" >>"${logFile}"\nexec "${PROGRAMS.dir}/postgres" "$@"\n`;
  await Deno.mkdir(dir);
  await Deno.writeTextFile(join(dir, "postgres"), wrapper, { mode: 0o755 });
  return await kit.initialized("a", { binaries: { ...PROGRAMS, dir } });
}

Deno.test("check() accepts a value with quotes and a backslash", () =>
  withInstances(async (kit) => {
    const server = await kit.initialized("a");

    assertEquals(await check(server, "archive_command", "s3 --key='secret' \\ %p"), null);
  }));

Deno.test("check() returns PostgreSQL's error and hint for an invalid value", () =>
  withInstances(async (kit) => {
    const server = await kit.initialized("a");

    const error = await check(server, "log_statement", "some");

    assertMatch(error ?? "", /^invalid value for parameter "log_statement": "some" \| Available values: none/);
  }));

Deno.test("check() does not take a parameter named include for the directive", () =>
  withInstances(async (kit) => {
    const server = await kit.initialized("a");

    assertEquals(await check(server, "include", "/etc/passwd"), 'unrecognized configuration parameter "include"');
  }));

Deno.test("check() never puts a value on a command line, which all users can read", () =>
  withInstances(async (kit) => {
    const logFile = join(kit.root, "arguments.log");
    const server = await createLoggedInstance(kit, logFile);

    await check(server, "archive_command", "s3 --key='hunter2' \\ %p");
    await check(server, "log_statement", "hunter2");

    const commandLines = await Deno.readTextFile(logFile);
    // A check runs `postgres -C server_version`, so this shows that the wrapper has seen it.
    assertMatch(commandLines, /server_version/);
    assertNotMatch(commandLines, /hunter2/);
  }));
