import { assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { PROGRAMS, withInstances } from "../kits/pg/instance/instance_kit.ts";

Deno.test("checking a parameter never puts its value on a command line, which all users can read", () =>
  withInstances(async (kit) => {
    const dir = join(kit.root, "bin");
    const argumentLog = join(kit.root, "said");
    await Deno.mkdir(dir);
    await Deno.writeTextFile(argumentLog, "");
    await Deno.chmod(argumentLog, 0o666);
    // A wrapper that records its arguments, and then runs the real postgres.
    await Deno.writeTextFile(
      join(dir, "postgres"),
      `#!/bin/sh\necho "$@" >>"${argumentLog}"\nexec "${PROGRAMS.dir}/postgres" "$@"\n`,
      { mode: 0o755 },
    );
    const { instance } = await kit.initialized("a", { binaries: { ...PROGRAMS, dir } });
    const check = (name: string, value: string): Promise<string | null> =>
      instance.files.parameters.check(new Map([[name, value]]));

    assertEquals(await check("archive_command", "s3 --key='AKIA' \\ %p"), null);
    assertMatch(
      await check("log_statement", "AKIA") ?? "",
      /^invalid value for parameter "log_statement": "AKIA" \| Available values: none/,
    );
    assertEquals(await check("include", "/etc/passwd"), 'unrecognized configuration parameter "include"');

    // The wrapper was called, but never with a secret value.
    const calls = await Deno.readTextFile(argumentLog);
    assertMatch(calls, /server_version/);
    assertEquals(calls.includes("AKIA"), false);
  }));
