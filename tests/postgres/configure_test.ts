import { assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { PROGRAMS, withKit } from "../kits/pg/instance/instance_kit.ts";

Deno.test("checkParameters() passes no value as a process argument, which all users can read", () =>
  withKit(async (kit) => {
    const dir = join(kit.root, "bin");
    const said = join(kit.root, "said");
    await Deno.mkdir(dir);
    await Deno.writeTextFile(said, "");
    await Deno.chmod(said, 0o666);
    // It tells how it was called, and is PostgreSQL.
    await Deno.writeTextFile(
      join(dir, "postgres"),
      `#!/bin/sh\necho "$@" >>"${said}"\nexec "${PROGRAMS.dir}/postgres" "$@"\n`,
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
    const calls = await Deno.readTextFile(said);
    assertMatch(calls, /server_version/);
    assertEquals(calls.includes("AKIA"), false);
  }));
