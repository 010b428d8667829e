// `pgraft recover` re-forms a cluster around one node after the quorum is permanently lost. The operator has to name
// the lost nodes with --lost. These tests run it without a terminal, on an empty data directory.

import { assertEquals, assertStringIncludes } from "@std/assert";
import { listNames } from "../../base/mod.ts";
import { withTempDirectory } from "../../tests/kits/base/directory.ts";
import { type CliResult, runMain } from "../../tests/kits/cli/cli_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import { EXIT } from "../framework/failure.ts";

/** Compares a text with the snapshot of its exact wording, in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

function recover(directory: string, ...options: string[]): Promise<CliResult> {
  return runMain([
    "recover",
    "--node-id=1",
    "--cluster-members=1@127.0.0.1:7400",
    "--raft-listen=127.0.0.1:7400",
    "--postgresql-managed=false",
    `--node-data-dir=${directory}`,
    ...options,
  ]);
}

for (const options of ["--lost 2,3", "--lost=node2,node3", "--dry-run"]) {
  Deno.test(`recover ${options} fails without creating anything if there is no node`, (t) =>
    withTempDirectory(async (directory) => {
      const { code, err } = await recover(directory, ...options.split(" "));

      assertEquals(code, EXIT.failure);
      assertEquals(await listNames(directory), []);
      assertStringIncludes(err, `No node was found in ${directory}`);
      await assertWording(t, err.replaceAll(directory, "DIRECTORY"));
    }));
}

Deno.test("recover asks for --lost before it looks for the node", () =>
  withTempDirectory(async (directory) => {
    const { code, err } = await recover(directory);

    assertEquals(code, EXIT.usage);
    assertStringIncludes(err, "--lost");
    assertEquals(await listNames(directory), []);
  }));
