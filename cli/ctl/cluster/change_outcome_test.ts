// `ctl raft change ID` looks up whether a change was applied after its request had timed out. It succeeds if the answer
// is conclusive, even if the change was not applied.

import { assertEquals, assertStringIncludes } from "@std/assert";
import { ctl, fakeRoutes } from "../../../tests/kits/cli/ctl_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { EXIT } from "../../framework/failure.ts";

/** Compares a text with the snapshot of its exact wording, in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

const CONCLUSIVE = [
  { change: { state: "committed" }, message: "was committed" },
  { change: { state: "refused", reason: "It is taken" }, message: "had no effect: It is taken" },
  { change: { state: "cancelled" }, message: "will never be applied" },
];
const INCONCLUSIVE = [
  { change: { state: "unknown" }, message: "it may still be applied" },
  { change: { state: "started" }, message: "see whether it was applied" },
  { change: { state: "expired" }, message: "Its outcome is unknown" },
];

for (const { change, message } of CONCLUSIVE) {
  Deno.test(`raft change succeeds for a change that is ${change.state}`, async (t) => {
    const node = fakeRoutes({ "GET /v1/changes/a%2F1": change });

    const { code, out } = await ctl(["raft", "change", "a/1"], node);

    assertEquals(code, EXIT.ok);
    assertStringIncludes(out, message);
    await assertWording(t, out);
  });
}

for (const { change, message } of INCONCLUSIVE) {
  Deno.test(`raft change reports an unknown outcome for a change that is ${change.state}`, async (t) => {
    const node = fakeRoutes({ "GET /v1/changes/a%2F1": change });

    const { code, out } = await ctl(["raft", "change", "a/1"], node);

    assertEquals(code, EXIT.unknown);
    assertStringIncludes(out, message);
    await assertWording(t, out);
  });
}

Deno.test("raft change --cancel sends a DELETE for the change", async () => {
  const node = fakeRoutes({ "DELETE /v1/changes/a": { state: "cancelled" } });

  const { code, seen } = await ctl(["raft", "change", "a", "--cancel"], node);

  assertEquals(code, EXIT.ok);
  assertEquals(seen.map(({ method }) => method), ["DELETE"]);
});
