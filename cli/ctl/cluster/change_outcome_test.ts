import { assertEquals } from "@std/assert";
import { ctl, fakeRoutes } from "../../../tests/kits/cli/ctl_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";

const assertWording = wordingOf(import.meta.url);

const ANSWERS: [response: Record<string, string>, exitCode: number][] = [
  [{ state: "unknown" }, 4],
  [{ state: "committed" }, 0],
  [{ state: "started" }, 4],
  [{ state: "refused", reason: "It is taken" }, 0],
  [{ state: "cancelled" }, 0],
  [{ state: "expired" }, 4],
];

for (const [answer, expected] of ANSWERS) {
  Deno.test(`raft change reports a change that is ${answer.state}`, async (t) => {
    const { code, out } = await ctl(["raft", "change", "a/1"], fakeRoutes({ "GET /v1/changes/a%2F1": answer }));
    assertEquals(code, expected);
    await assertWording(t, out);
  });
}

Deno.test("raft change --cancel sends a DELETE for the change", async () => {
  const { code, seen } = await ctl(
    ["raft", "change", "a", "--cancel"],
    fakeRoutes({ "DELETE /v1/changes/a": { state: "cancelled" } }),
  );
  assertEquals([code, seen.length], [0, 1]);
});
