import { assertEquals } from "@std/assert";
import { applySetup, setupOf, type SetupState } from "./setup_state.ts";

const EMPTY: SetupState = { next: null, offer: {} };

function credentialsAt(state: SetupState, ...targets: string[]): (string | null)[] {
  return targets.map((target) => setupOf(state, { "backup.target": target }).credentials);
}

Deno.test("new credentials count only with their target, also after an interrupted change", () => {
  const first = applySetup(EMPTY, { type: "prepare", target: "s3://b", credentials: "B", former: "A" });
  assertEquals(credentialsAt(first, "s3://a", "s3://b"), ["A", "B"]);
  const second = applySetup(first, { type: "prepare", target: "s3://c", credentials: "C", former: "B" });
  assertEquals(credentialsAt(second, "s3://b", "s3://c"), ["B", "C"]);
  assertEquals(applySetup(second, { type: "commit", credentials: "C" }), { ...EMPTY, credentials: "C" });
});

Deno.test("the credentials of a restore count until an operator gives or removes some", () => {
  const offer = { type: "offer", texts: {}, credentials: "restored" } as const;
  assertEquals(credentialsAt(applySetup(EMPTY, offer), "s3://a"), ["restored"]);
  const removed = applySetup(EMPTY, { type: "commit", credentials: null });
  assertEquals(credentialsAt(applySetup(removed, offer), "s3://a"), [null]);
});
