import { assertEquals, assertStringIncludes } from "@std/assert";
import { runMain } from "../../../tests/kits/cli/cli_kit.ts";

Deno.test("ctl backup restore needs exactly one recovery target", async () => {
  for (const args of [[], ["nightly", "--time", "latest"], ["--time", "latest", "--before-drop", "orders"]]) {
    const { code, err } = await runMain(["ctl", "backup", "restore", ...args]);
    assertEquals(code, 2);
    assertStringIncludes(err, "--before-drop");
  }
});
