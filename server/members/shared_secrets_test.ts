import { assertEquals } from "@std/assert";
import { listStillKnown, type SecretDigests } from "./shared_secrets.ts";

function namedFor(removed: SecretDigests | null): string[] {
  return listStillKnown({
    removed,
    staying: [
      { member: "a", answer: { token_file: "1", backup_target: null } },
      { member: "b", answer: { token_file: "2", backup_key: "3" } },
    ],
    silent: [],
    hasDatabase: true,
    keepsSecret: false,
  }).map(({ what }) => what).filter((what) => what.includes(", which"));
}

Deno.test("a removed machine can confirm that it has a secret, but cannot deny it", () => {
  assertEquals(namedFor({ token_file: "1", backup_target: null, backup_key: "3" }), [
    "It has the token of token_file, which a uses",
    "It may have the token of token_file, which b uses",
    "It may have the access to the backup target, which a uses",
    "It has the key of the backups, which b uses",
  ]);
  for (const removed of [null, {}]) {
    assertEquals(namedFor(removed), [
      "It may have the token of token_file, which a, b use",
      "It may have the access to the backup target, which a uses",
      "It may have the key of the backups, which b uses",
    ]);
  }
});
