// Tests the replicated state that holds the credentials of the backup repository. A change is prepared first and
// committed later. In between, the old and the new credentials must each go only to their own repository.

import { assertEquals } from "@std/assert";
import { configFrom, MINIMAL_ARGS } from "../../tests/kits/server/config/config_kit.ts";
import { idleNode } from "../../tests/kits/server/node_kit.ts";
import { initialSharedSettings } from "../platform/config/shared_settings.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { applySetup, localSetup, locationKeyOf, setupOf, type SetupState } from "./setup_state.ts";

const EMPTY: SetupState = { credentials: null, next: null };

type Settings = Record<string, string>;

const BUCKET_A = { "backup.repository": "s3://a" };
const BUCKET_B = { "backup.repository": "s3://b" };
const BUCKET_C = { "backup.repository": "s3://c" };

/** Applies the command that prepares new credentials for the repository in `to`. `former` are those in use now. */
function prepare(state: SetupState, change: { to: Settings; credentials: string; former: string }): SetupState {
  const { to, credentials, former } = change;
  return applySetup(state, { type: "prepare", way: locationKeyOf(to), credentials, former });
}

Deno.test("prepared credentials go only to their own repository", () => {
  const state = prepare(EMPTY, { to: BUCKET_B, credentials: "B", former: "A" });

  assertEquals(setupOf(state, BUCKET_A).credentials, "A");
  assertEquals(setupOf(state, BUCKET_B).credentials, "B");
});

Deno.test("the credentials of an interrupted change survive the preparation of the next", () => {
  const interrupted = prepare(EMPTY, { to: BUCKET_B, credentials: "B", former: "A" });

  const state = prepare(interrupted, { to: BUCKET_C, credentials: "C", former: "B" });

  assertEquals(setupOf(state, BUCKET_B).credentials, "B");
  assertEquals(setupOf(state, BUCKET_C).credentials, "C");
});

Deno.test("prepared credentials do not go to the former endpoint of a bucket with the same name", () => {
  const oldEndpoint = { ...BUCKET_A, "backup.s3_endpoint": "https://old" };
  const newEndpoint = { ...BUCKET_A, "backup.s3_endpoint": "https://new" };

  const state = prepare(EMPTY, { to: newEndpoint, credentials: "B", former: "A" });

  assertEquals(setupOf(state, oldEndpoint).credentials, "A");
  assertEquals(setupOf(state, newEndpoint).credentials, "B");
});

Deno.test("a commit leaves only the new credentials", () => {
  const prepared = prepare(EMPTY, { to: BUCKET_C, credentials: "C", former: "B" });

  const state = applySetup(prepared, { type: "commit", credentials: "C" });

  // `next` would hold prepared credentials, and `fallback` those that a node has shared.
  assertEquals(state, { credentials: "C", next: null, fallback: null });
});

/** A node has offered its credentials "A" to nodes that have none. */
const SHARED = applySetup(EMPTY, { type: "share", credentials: "A" });
/** Credentials in the environment would count as the node's own. */
const WITHOUT_AWS_ENV = { ignore: Deno.env.has("AWS_ACCESS_KEY_ID") };

/** Which of the cluster's credentials `localSetup()` gives a node, or null for none. `hasOwnFile`: it has its own. */
async function credentialsUsed(state: SetupState, { hasOwnFile }: { hasOwnFile: boolean }): Promise<string | null> {
  const { local } = await idleNode();
  Object.assign(local.config.backup, { s3CredentialsFile: hasOwnFile ? "/own" : null });
  const node = { config: local.config, state: (_part: unknown) => state } as LocalNode;
  return localSetup(node, setupOf(state, {})).credentials;
}

Deno.test("shared credentials are used only by a node without its own", WITHOUT_AWS_ENV, async () => {
  assertEquals(await credentialsUsed(SHARED, { hasOwnFile: false }), "A");
  assertEquals(await credentialsUsed(SHARED, { hasOwnFile: true }), null);
});

Deno.test("only the first shared credentials count", WITHOUT_AWS_ENV, async () => {
  const state = applySetup(SHARED, { type: "share", credentials: "B" });

  assertEquals(await credentialsUsed(state, { hasOwnFile: false }), "A");
});

Deno.test("credentials that an operator has set override a node's own", WITHOUT_AWS_ENV, async () => {
  const state = applySetup(SHARED, { type: "commit", credentials: "C" });

  assertEquals(await credentialsUsed(state, { hasOwnFile: true }), "C");
});

Deno.test("no credentials are shared after an operator has removed them", WITHOUT_AWS_ENV, async () => {
  const removed = applySetup(SHARED, { type: "commit", credentials: null });

  const state = applySetup(removed, { type: "share", credentials: "B" });

  assertEquals(await credentialsUsed(state, { hasOwnFile: false }), null);
});

const OWN_FLAGS = ["--backup-repository=/new", "--backup-keep-full=5", "--backup-key-file=/key"];
const RESTORED = { "backup.repository": "s3://old", "backup.s3_endpoint": "https://old", "backup.keep_full": "9" };

/** The settings that a new cluster shares, given its first node's flags and the settings restored from a backup. */
async function sharedAtBootstrap(
  { flags = [], restored = {} }: { flags?: string[]; restored?: Settings },
): Promise<Settings> {
  const config = await configFrom({ args: [...MINIMAL_ARGS, ...flags] });
  return initialSharedSettings({ ...config, cluster: { ...config.cluster, shared: restored } });
}

Deno.test("a new cluster shares no backup settings without a repository", async () => {
  assertEquals(await sharedAtBootstrap({ flags: ["--backup-keep-full=5"] }), {});
});

Deno.test("a new cluster shares its first node's backup settings, except the key file", async () => {
  assertEquals(await sharedAtBootstrap({ flags: OWN_FLAGS }), { "backup.repository": "/new", "backup.keep_full": "5" });
});

Deno.test("a restored cluster keeps its backup settings", async () => {
  assertEquals(await sharedAtBootstrap({ restored: RESTORED }), RESTORED);
});

Deno.test("a restored cluster takes only the repository's location from its first node", async () => {
  const shared = await sharedAtBootstrap({ flags: OWN_FLAGS, restored: RESTORED });

  assertEquals(shared, { "backup.repository": "/new", "backup.keep_full": "9" });
});
