import { assertEquals, assertMatch } from "@std/assert";
import { listNames } from "../../../base/mod.ts";
import { nodeAccount } from "../../../cli/lab/cluster.ts";
import { openInitShell } from "../../kits/nodes/init_kit.ts";

Deno.test("pgraft init fails without writing any file, given", async (t) => {
  await using shell = await openInitShell();
  const cases: readonly (readonly [title: string, setupScript: string, extraFlags: string, error: RegExp])[] = [
    ["an empty token", "", "--join ''", /Invalid join token/],
    ["a link in place of a secret", "ln -s ../victim secret", "", /secret already exists/],
    ["another node's data", "mkdir -p data/raft", "", /data of another node/],
    ["a wrong setting", "", "--cluster-name 'a b'", /cluster.name/],
    ...nodeAccount()
      ? [["as root, a directory that others can change", "chmod 777 .", "", /Cannot write secrets as root/] as const]
      : [],
  ];

  for (const [index, [title, setupScript, extraFlags, pattern]] of cases.entries()) {
    await t.step(title, async () => {
      const { directory, flags } = shell.machine(`node${index}`);
      await shell.run(`mkdir ${directory}; cd ${directory}; ${setupScript}`);
      const before = await listNames(directory);

      assertMatch(await shell.run(`pgraft init ${flags} ${extraFlags}`, 1), pattern);
      assertEquals(await listNames(directory), before);
    });
  }
});

Deno.test("pgraft init disables the public socket for a loopback address other than 127.0.0.1", async () => {
  await using shell = await openInitShell();
  for (const [host, isSocketDisabled] of [["127.0.0.1", false], ["127.0.0.2", true]] as const) {
    const { flags, config } = shell.machine(host);
    const flagsForHost = flags.replace(/--postgresql-public-socket \S+/, "").replaceAll(" 127.0.0.1", ` ${host}`);

    await shell.run(`pgraft init ${flagsForHost}`);

    assertEquals((await Deno.readTextFile(config)).includes("public_socket = false"), isSocketDisabled);
  }
});
