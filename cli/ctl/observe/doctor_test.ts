import { assertEquals } from "@std/assert";
import { ctl, fakeRoutes } from "../../../tests/kits/cli/ctl_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";

const assertWording = wordingOf(import.meta.url);

Deno.test("health doctor says that it does not check a router's firewall, and still passes", async (t) => {
  const node = fakeRoutes({ "GET /v1/doctor": { checks: [{ name: "reachability", status: "ok", findings: [] }] } });

  const { code, out } = await ctl(["health", "doctor", "--strict"], node);

  assertEquals(code, 0);
  await assertWording(t, out);
});
