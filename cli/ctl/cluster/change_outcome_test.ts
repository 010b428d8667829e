import { assertEquals, assertStringIncludes } from "@std/assert";
import { ctl, fakeRoutes } from "../../../tests/kits/cli/ctl_kit.ts";

const ANSWERS: [Record<string, string>, number, string][] = [
  [{ state: "unknown" }, 4, "pgraft ctl raft change a/1 --cancel prevents that"],
  [{ state: "committed" }, 0, "The change was committed"],
  [{ state: "begun" }, 4, "pgraft ctl nodes list shows"],
  [{ state: "refused", why: "It is taken" }, 0, "had no effect: It is taken"],
  [{ state: "cancelled" }, 0, "was not applied, and never will"],
  [{ state: "over" }, 4, "can no longer be applied"],
];

for (const [answer, expected, words] of ANSWERS) {
  Deno.test(`change says in words that a change is ${answer.state}`, async () => {
    const { code, out } = await ctl(["change", "a/1"], fakeRoutes({ "GET /v1/changes/a%2F1": answer }));
    assertEquals(code, expected);
    assertStringIncludes(out, words);
  });
}

Deno.test("change --cancel has it cancelled", async () => {
  const { code, seen } = await ctl(
    ["change", "a", "--cancel"],
    fakeRoutes({ "DELETE /v1/changes/a": { state: "cancelled" } }),
  );
  assertEquals([code, seen.length], [0, 1]);
});
