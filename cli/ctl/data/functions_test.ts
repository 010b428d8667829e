import { assert, assertEquals, assertMatch } from "@std/assert";
import { runMain } from "../../../tests/kits/cli/cli_kit.ts";
import { ctl, fakeRoutes } from "../../../tests/kits/cli/ctl_kit.ts";

const FILES = { kind: "installed", directory: "/usr/share/extension" };

Deno.test("ctl functions install names the database and tells what became of it", async () => {
  const { code, out, seen } = await ctl(
    ["functions", "install", "--database", "app"],
    fakeRoutes({
      "POST /v1/functions": { database: "app", action: "created", form: "extension", version: "2.0", files: FILES },
    }),
  );
  assertEquals(code, 0);
  assertEquals(seen[0]?.body, { database: "app" });
  assertEquals(out, "The extension pgraft 2.0 was made in the database app\nIts files are in /usr/share/extension\n");
});

Deno.test("ctl functions install says where the files could not be put, and that it is plain SQL", async () => {
  const { out } = await ctl(
    ["functions", "install"],
    fakeRoutes({
      "POST /v1/functions": {
        database: "postgres",
        action: "created",
        form: "plain",
        version: "2.0",
        files: { ...FILES, kind: "not_writable" },
      },
    }),
  );
  assertMatch(out, /was made as plain SQL in the database postgres/);
  assertMatch(out, /may not put .*as root run there: pgraft ctl functions files \/usr\/share\/extension$/m);
});

Deno.test("ctl functions files puts them in place, over older ones and under no newer ones", async () => {
  const directory = await Deno.makeTempDir({ prefix: "pgraft-extension-" });
  try {
    const control = `${directory}/pgraft.control`;
    const put = async (): Promise<string> => {
      const { code, out } = await runMain([...["ctl", "functions", "files", directory]]);
      assertEquals(code, 0);
      return /are of version (\S+)$/m.exec(out)?.[1] ?? "";
    };
    await Deno.writeTextFile(control, "default_version = '0.9'\n");
    const version = await put();
    const text = await Deno.readTextFile(control);
    assert(text.includes(`default_version = '${version}'`));
    await Deno.writeTextFile(control, "default_version = '99.0'\n");
    assertEquals(await put(), "99.0");
    assertEquals(await Deno.readTextFile(control), "default_version = '99.0'\n");
    const { code, err } = await runMain([...["ctl", "functions", "files", `${directory}/none`]]);
    assertEquals(code, 1);
    assertMatch(err, /can't be put into .*\/none: /);
  } finally {
    await Deno.remove(directory, { recursive: true });
  }
});

Deno.test("ctl functions sql prints the functions and asks no node", async () => {
  const { code, out } = await runMain(["ctl", "functions", "sql"]);
  assertEquals(code, 0);
  assert(out.includes("CREATE OR REPLACE FUNCTION public.pgraft_is_leader()"));
});

Deno.test({
  name: "ctl functions files writes nothing as root into a directory that another user can change",
  ignore: Deno.uid() !== 0,
  fn: async () => {
    const directory = await Deno.makeTempDir({ prefix: "pgraft-extension-" });
    try {
      await Deno.chown(directory, 65_534, null);
      const { code, err } = await runMain(["ctl", "functions", "files", directory]);
      assertEquals(code, 1);
      assertMatch(err, /users other than root can change/);
      assertEquals(await Array.fromAsync(Deno.readDir(directory)), []);
    } finally {
      await Deno.remove(directory, { recursive: true });
    }
  },
});
