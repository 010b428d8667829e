import { assert, assertEquals, assertMatch, assertStringIncludes } from "@std/assert";
import { runMain } from "../../../tests/kits/cli/cli_kit.ts";
import { ctl, fakeRoutes } from "../../../tests/kits/cli/ctl_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";

/** Captures the version. */
const EXTENSION_FILES_VERSION = /are at version (\S+)$/m;
const extensionFilesNotWrittenMessage = (directory: string): string =>
  `Could not write the extension files to ${directory}: `;

const assertWording = wordingOf(import.meta.url);

const FILES = { kind: "installed", directory: "/usr/share/extension" };

Deno.test("ctl sql functions install sends the database name and reports the result", async (t) => {
  const { code, out, seen } = await ctl(
    ["sql", "functions", "install", "--database", "app"],
    fakeRoutes({
      "POST /v1/functions": {
        database: "app",
        action: "created",
        installed_as: "extension",
        version: "2.0",
        files: FILES,
      },
    }),
  );
  assertEquals(code, 0);
  assertEquals(seen[0]?.body, { database: "app" });
  await assertWording(t, out);
});

Deno.test("ctl sql functions install reports the fallback to plain SQL when the directory is not writable", async (t) => {
  const { out } = await ctl(
    ["sql", "functions", "install"],
    fakeRoutes({
      "POST /v1/functions": {
        database: "postgres",
        action: "created",
        installed_as: "plain",
        version: "2.0",
        files: { ...FILES, kind: "not_writable" },
      },
    }),
  );
  await assertWording(t, out);
  assertStringIncludes(out, "pgraft ctl sql functions files /usr/share/extension");
});

Deno.test("ctl sql functions files replaces older extension files, but not newer ones", async () => {
  const directory = await Deno.makeTempDir({ prefix: "pgraft-extension-" });
  try {
    const control = `${directory}/pgraft.control`;
    const installFiles = async (): Promise<string> => {
      const { code, out } = await runMain(["ctl", "sql", "functions", "files", directory]);
      assertEquals(code, 0);
      return EXTENSION_FILES_VERSION.exec(out)?.[1] ?? "";
    };

    await Deno.writeTextFile(control, "default_version = '0.9'\n");
    const version = await installFiles();
    const text = await Deno.readTextFile(control);
    assert(text.includes(`default_version = '${version}'`));

    await Deno.writeTextFile(control, "default_version = '99.0'\n");
    assertEquals(await installFiles(), "99.0");
    assertEquals(await Deno.readTextFile(control), "default_version = '99.0'\n");

    const { code, err } = await runMain(["ctl", "sql", "functions", "files", `${directory}/none`]);
    assertEquals(code, 1);
    assertStringIncludes(err, extensionFilesNotWrittenMessage(`${directory}/none`));
  } finally {
    await Deno.remove(directory, { recursive: true });
  }
});

Deno.test("ctl sql functions sql prints the functions without contacting a node", async () => {
  const { code, out } = await runMain(["ctl", "sql", "functions", "sql"]);
  assertEquals(code, 0);
  assert(out.includes("CREATE OR REPLACE FUNCTION public.pgraft_is_leader()"));
});

Deno.test({
  name: "ctl sql functions files writes nothing as root into a directory that another user can change",
  ignore: Deno.uid() !== 0,
  fn: async () => {
    const directory = await Deno.makeTempDir({ prefix: "pgraft-extension-" });
    try {
      await Deno.chown(directory, 65_534, null);
      const { code, err } = await runMain(["ctl", "sql", "functions", "files", directory]);

      assertEquals(code, 1);
      assertMatch(err, /users other than root can change/);
      assertEquals(await Array.fromAsync(Deno.readDir(directory)), []);
    } finally {
      await Deno.remove(directory, { recursive: true });
    }
  },
});
