import { assertEquals, assertMatch } from "@std/assert";
import { listNames } from "../../../base/mod.ts";
import { nodeAccount } from "../../../cli/lab/cluster.ts";
import { openInitShell } from "../../kits/nodes/init_kit.ts";

Deno.test("pgraft init refuses, and writes nothing:", async (t) => {
  await using shell = await openInitShell();
  const cases = [
    ["an empty token", "", "--join ''", /Invalid join token/],
    ["a link in place of a secret", "ln -s ../victim secret", "", /secret already exists/],
    ["another node's data", "mkdir -p data/raft", "", /data of another node/],
    ["a wrong setting", "", "--cluster-name 'a b'", /cluster.name/],
    ...nodeAccount()
      ? [["as root, a directory that others can change", "chmod 777 .", "", /Cannot write secrets as root/] as const]
      : [],
  ] as const;
  for (const [at, [title, prepare, more, pattern]] of cases.entries()) {
    await t.step(title, async () => {
      const { directory, flags } = shell.machine(`node${at}`);
      await shell.run(`mkdir ${directory}; cd ${directory}; ${prepare}`);
      const before = await listNames(directory);
      assertMatch(await shell.run(`pgraft init ${flags} ${more}`, 1), pattern);
      assertEquals(await listNames(directory), before);
    });
  }
});

Deno.test("a node on a further loopback address stays out of the system's socket directory", async () => {
  await using shell = await openInitShell();
  for (const [host, isOff] of [["127.0.0.1", false], ["127.0.0.2", true]] as const) {
    const { flags, config } = shell.machine(host);
    await shell.run(
      `pgraft init ${flags.replace(/--postgresql-public-socket \S+/, "").replaceAll(" 127.0.0.1", ` ${host}`)}`,
    );
    assertEquals((await Deno.readTextFile(config)).includes("public_socket = false"), isOff);
  }
});
