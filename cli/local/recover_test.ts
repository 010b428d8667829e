import { assertEquals, assertStringIncludes } from "@std/assert";
import { type CliResult, runMain } from "../../tests/kits/cli/cli_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import { EXIT } from "../framework/failure.ts";

const assertWording = wordingOf(import.meta.url);

function recover(directory: string, ...more: string[]): Promise<CliResult> {
  return runMain([
    "recover",
    "--node-id=1",
    "--cluster-members=1@127.0.0.1:7400",
    "--raft-listen=127.0.0.1:7400",
    "--postgresql-managed=false",
    `--node-data-dir=${directory}`,
    ...more,
  ]);
}

Deno.test("recover creates nothing if there is no node", async (t) => {
  const directory = await Deno.makeTempDir();
  for (const lost of [["--lost", "2,3"], ["--lost=node2,node3"], ["--dry-run"]]) {
    const { code, err } = await recover(directory, ...lost);
    assertEquals(code, 1);
    await assertWording(t, err.replaceAll(directory, "DIRECTORY"));
  }

  assertEquals(await Array.fromAsync(Deno.readDir(directory)), []);
  await Deno.remove(directory);
});

Deno.test("recover requires --lost before any check if it cannot prompt", async () => {
  const directory = await Deno.makeTempDir();
  const { code, err } = await recover(directory);

  assertEquals(code, EXIT.usage);
  assertStringIncludes(err, "--lost");
  await Deno.remove(directory);
});
