// Tests the replicated state that holds the repository's credentials. A change is prepared first and committed later;
// in between, the old and the new credentials must each go only to their own repository.
import { assertEquals } from "@std/assert";
import { configFrom, MINIMAL_ARGS } from "../../tests/kits/server/config/config_kit.ts";
import { idleNode } from "../../tests/kits/server/node_kit.ts";
import { initialSharedSettings } from "../platform/config/shared_settings.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { applySetup, localSetup, locationKeyOf, setupOf, type SetupState } from "./setup_state.ts";

const EMPTY: SetupState = { credentials: null, next: null };

function locationOf(target: string): string {
  return locationKeyOf({ "backup.repository": target });
}

/** The credentials that would be sent to each of these repositories. */
function credentialsAt(state: SetupState, ...targets: string[]): (string | null)[] {
  return targets.map((target) => setupOf(state, { "backup.repository": target }).credentials);
}

Deno.test("prepared credentials apply only to their repository, also after an interrupted change", () => {
  const first = applySetup(EMPTY, { type: "prepare", way: locationOf("s3://b"), credentials: "B", former: "A" });
  assertEquals(credentialsAt(first, "s3://a", "s3://b"), ["A", "B"]);

  const second = applySetup(first, { type: "prepare", way: locationOf("s3://c"), credentials: "C", former: "B" });
  assertEquals(credentialsAt(second, "s3://b", "s3://c"), ["B", "C"]);
  assertEquals(applySetup(second, { type: "commit", credentials: "C" }), {
    ...EMPTY,
    credentials: "C",
    fallback: null,
  });
});

Deno.test("new credentials do not go to the former endpoint of a bucket with the same name", () => {
  const settingsFor = (host: string) => ({ "backup.repository": "s3://a", "backup.s3_endpoint": `https://${host}` });
  const state = applySetup(EMPTY, {
    type: "prepare",
    way: locationKeyOf(settingsFor("new")),
    credentials: "B",
    former: "A",
  });

  assertEquals(["old", "new"].map((host) => setupOf(state, settingsFor(host)).credentials), ["A", "B"]);
});

Deno.test("the first shared credentials are a fallback until an operator sets or removes credentials", {
  // Credentials in the environment count as the node's own.
  ignore: Deno.env.has("AWS_ACCESS_KEY_ID"),
}, async () => {
  const share = (state: SetupState, credentials: string): SetupState =>
    applySetup(state, { type: "share", credentials });
  const shared = share(EMPTY, "A");
  const cases: [state: SetupState, ownFile: string | null, sharedCredentialsUsed: string | null][] = [
    [shared, null, "A"],
    [shared, "/own", null],
    [share(shared, "B"), null, "A"],
    [applySetup(shared, { type: "commit", credentials: "C" }), "/own", "C"],
    [share(applySetup(shared, { type: "commit", credentials: null }), "B"), null, null],
  ];
  for (const [state, s3CredentialsFile, expected] of cases) {
    const { local } = await idleNode();
    Object.assign(local.config.backup, { s3CredentialsFile });
    const node = { config: local.config, state: (_part: unknown) => state } as LocalNode;
    assertEquals(localSetup(node, setupOf(state, {})).credentials, expected);
  }
});

Deno.test("a bootstrapping node shares its backup settings, and its repository replaces a restored one", async () => {
  const restored = { "backup.repository": "s3://old", "backup.s3_endpoint": "https://old", "backup.keep_full": "9" };
  const own = ["--backup-repository=/new", "--backup-keep-full=5", "--backup-key-file=/key"];
  const cases: [args: string[], restored: Record<string, string>, expected: Record<string, string>][] = [
    [["--backup-keep-full=5"], {}, {}],
    [own, {}, { "backup.repository": "/new", "backup.keep_full": "5" }],
    [[], restored, restored],
    [own, restored, { "backup.repository": "/new", "backup.keep_full": "9" }],
  ];

  for (const [args, shared, expected] of cases) {
    const config = await configFrom({ args: [...MINIMAL_ARGS, ...args] });
    assertEquals(initialSharedSettings({ ...config, cluster: { ...config.cluster, shared } }), expected);
  }
});
