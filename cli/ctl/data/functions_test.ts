// `ctl sql functions` manages pgraft's SQL functions. `install` has a node create them in a database, `files` writes
// the files of their extension to a directory on this host, and `sql` prints their source.

import { assertEquals, assertNotEquals, assertStringIncludes } from "@std/assert";
import { withTempDirectory } from "../../../tests/kits/base/directory.ts";
import { type CliResult, runMain } from "../../../tests/kits/cli/cli_kit.ts";
import { ctl, fakeRoutes } from "../../../tests/kits/cli/ctl_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { EXIT } from "../../framework/failure.ts";

/** Compares a text with the snapshot of its exact wording, in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

const NOBODY_UID = 65_534;

/** The node's response to `install`. */
const INSTALLED = {
  database: "app",
  action: "created",
  installed_as: "extension",
  version: "2.0",
  files: { kind: "installed", directory: "/usr/share/extension" },
};

function writeExtensionFiles(directory: string): Promise<CliResult> {
  return runMain(["ctl", "sql", "functions", "files", directory]);
}

/** Returns the version that the output of `files` reports. */
function reportedVersion(out: string): string | undefined {
  return /are at version (\S+)$/m.exec(out)?.[1];
}

Deno.test("sql functions install creates the extension in the given database", async (t) => {
  const node = fakeRoutes({ "POST /v1/functions": INSTALLED });

  const { code, out, seen: [request] } = await ctl(["sql", "functions", "install", "--database", "app"], node);

  assertEquals(request?.body, { database: "app" });
  assertEquals(code, EXIT.ok);
  assertStringIncludes(out, "was created in the database app");
  await assertWording(t, out);
});

Deno.test("sql functions install reports the fallback to plain SQL when the directory is not writable", async (t) => {
  const files = { kind: "not_writable", directory: "/usr/share/extension" };
  const node = fakeRoutes({
    "POST /v1/functions": { ...INSTALLED, database: "postgres", installed_as: "plain", files },
  });

  const { out } = await ctl(["sql", "functions", "install"], node);

  assertStringIncludes(out, "pgraft ctl sql functions files /usr/share/extension");
  await assertWording(t, out);
});

Deno.test("sql functions files replaces the files of an older version", () =>
  withTempDirectory(async (directory) => {
    const controlFile = `${directory}/pgraft.control`;
    await Deno.writeTextFile(controlFile, "default_version = '0.9'\n");

    const { code, out } = await writeExtensionFiles(directory);

    assertEquals(code, EXIT.ok);
    const version = reportedVersion(out);
    assertNotEquals(version, "0.9");
    assertStringIncludes(await Deno.readTextFile(controlFile), `default_version = '${version}'`);
  }));

Deno.test("sql functions files keeps the files of a newer version", () =>
  withTempDirectory(async (directory) => {
    const controlFile = `${directory}/pgraft.control`;
    await Deno.writeTextFile(controlFile, "default_version = '99.0'\n");

    const { code, out } = await writeExtensionFiles(directory);

    assertEquals(code, EXIT.ok);
    assertEquals(reportedVersion(out), "99.0");
    assertEquals(await Deno.readTextFile(controlFile), "default_version = '99.0'\n");
  }));

Deno.test("sql functions files fails for a missing directory", () =>
  withTempDirectory(async (directory) => {
    const { code, err } = await writeExtensionFiles(`${directory}/missing`);

    assertEquals(code, EXIT.failure);
    assertStringIncludes(err, `Could not write the extension files to ${directory}/missing: `);
  }));

Deno.test({
  name: "sql functions files writes nothing as root into a directory that another user can change",
  ignore: Deno.uid() !== 0,
  fn: () =>
    withTempDirectory(async (directory) => {
      await Deno.chown(directory, NOBODY_UID, null);

      const { code, err } = await writeExtensionFiles(directory);

      assertEquals(code, EXIT.failure);
      assertStringIncludes(err, "users other than root can change");
      assertEquals(await Array.fromAsync(Deno.readDir(directory)), []);
    }),
});

Deno.test("sql functions sql prints the functions without contacting a node", async () => {
  const { code, out } = await runMain(["ctl", "sql", "functions", "sql"]);

  assertEquals(code, EXIT.ok);
  assertStringIncludes(out, "CREATE OR REPLACE FUNCTION public.pgraft_is_leader()");
});
