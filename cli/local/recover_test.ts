import { assertEquals } from "@std/assert";
import { runMain } from "../../tests/kits/cli/cli_kit.ts";

function recover(directory: string, ...more: string[]): Promise<unknown> {
  return runMain([
    "recover",
    "--node-id=1",
    "--cluster-members=1@127.0.0.1:7400",
    "--raft-listen=127.0.0.1:7400",
    "--postgresql-managed=false",
    `--node-data-dir=${directory}`,
    ...more,
  ]).then(({ code, err }) => [code, err]);
}

Deno.test("recover creates nothing if there is no node", async () => {
  const directory = await Deno.makeTempDir();
  for (const lost of [["--lost", "2,3"], ["--lost=node2,node3"], []]) {
    assertEquals(await recover(directory, ...lost), [1, `Nothing was done. There is no node in ${directory}\n`]);
  }
  assertEquals(await Array.fromAsync(Deno.readDir(directory)), []);
  await Deno.remove(directory);
});
