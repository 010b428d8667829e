import { assertEquals } from "@std/assert";
import { applySetup, setupOf, type SetupState, wayOf } from "./setup_state.ts";

const EMPTY: SetupState = { next: null, offer: {}, ways: {} };

function wayTo(target: string): string {
  return wayOf(EMPTY, { "backup.target": target });
}

function credentialsAt(state: SetupState, ...targets: string[]): (string | null)[] {
  return targets.map((target) => setupOf(state, { "backup.target": target }).credentials);
}

Deno.test("new credentials count only with their target, also after an interrupted change", () => {
  const first = applySetup(EMPTY, { type: "prepare", way: wayTo("s3://b"), credentials: "B", former: "A" });
  assertEquals(credentialsAt(first, "s3://a", "s3://b"), ["A", "B"]);
  const second = applySetup(first, { type: "prepare", way: wayTo("s3://c"), credentials: "C", former: "B" });
  assertEquals(credentialsAt(second, "s3://b", "s3://c"), ["B", "C"]);
  assertEquals(applySetup(second, { type: "commit", credentials: "C" }), { ...EMPTY, credentials: "C" });
});

Deno.test("new credentials do not go to the former endpoint of a bucket with the same name", () => {
  const at = (host: string) => ({ "backup.target": "s3://a", "backup.s3_endpoint": `https://${host}` });
  const state = applySetup(EMPTY, { type: "prepare", way: wayOf(EMPTY, at("new")), credentials: "B", former: "A" });
  assertEquals(["old", "new"].map((host) => setupOf(state, at(host)).credentials), ["A", "B"]);
});

Deno.test("the credentials of a restore count until an operator gives or removes some", () => {
  const offer = { type: "offer", member: 1, texts: {}, credentials: "restored" } as const;
  assertEquals(credentialsAt(applySetup(EMPTY, offer), "s3://a"), ["restored"]);
  const removed = applySetup(EMPTY, { type: "commit", credentials: null });
  assertEquals(credentialsAt(applySetup(removed, offer), "s3://a"), [null]);
});
