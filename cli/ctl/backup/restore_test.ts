import { assertEquals, assertStringIncludes } from "@std/assert";
import { runMain } from "../../../tests/kits/cli/cli_kit.ts";
import { EXIT } from "../../framework/failure.ts";

/** Checks that `ctl backup restore` fails with a usage error that lists the kinds of recovery target. */
async function assertAsksForOneTarget(args: string[]): Promise<void> {
  const { code, err } = await runMain(["ctl", "backup", "restore", ...args]);
  assertEquals(code, EXIT.usage);
  assertStringIncludes(err, "--before-drop");
}

Deno.test("backup restore needs a recovery target", async () => {
  await assertAsksForOneTarget([]);
});

Deno.test("backup restore rejects a backup's name together with --time", async () => {
  await assertAsksForOneTarget(["nightly", "--time", "latest"]);
});

Deno.test("backup restore rejects --time together with --before-drop", async () => {
  await assertAsksForOneTarget(["--time", "latest", "--before-drop", "orders"]);
});
