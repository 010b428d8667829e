import { assertEquals, assertStringIncludes } from "@std/assert";
import { runMain } from "../../../tests/kits/cli/cli_kit.ts";
import { EXIT } from "../../framework/failure.ts";

const INVALID_TARGETS = {
  "needs a recovery target": [],
  "rejects a backup's name together with --time": ["nightly", "--time", "latest"],
  "rejects --time together with --before-drop": ["--time", "latest", "--before-drop", "orders"],
};

for (const [name, args] of Object.entries(INVALID_TARGETS)) {
  Deno.test(`backup restore ${name}`, async () => {
    const { code, err } = await runMain(["ctl", "backup", "restore", ...args]);

    assertEquals(code, EXIT.usage);
    assertStringIncludes(err, "--before-drop"); // The message lists the kinds of recovery target.
  });
}
