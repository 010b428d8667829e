// `ctl health doctor`, against a fake node. With --strict, it fails unless every check passes.
import { assertEquals, assertStringIncludes } from "@std/assert";
import { ctl, fakeRoutes } from "../../../tests/kits/cli/ctl_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { EXIT } from "../../framework/failure.ts";

/** Compares a text with the snapshot of its exact wording, in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

Deno.test("health doctor notes that it can't check the firewall, without failing --strict", async (t) => {
  const node = fakeRoutes({ "GET /v1/doctor": { checks: [{ name: "reachability", status: "ok", findings: [] }] } });

  const { code, out } = await ctl(["health", "doctor", "--strict"], node);

  assertEquals(code, EXIT.ok);
  assertStringIncludes(out, "The firewall in front of a router is not checked");
  await assertWording(t, out);
});
