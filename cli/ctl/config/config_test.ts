// `ctl config`, against a fake node. `seen` lists the requests that it has received. The cluster's configuration has
// numbered versions. Its `parameters` are PostgreSQL's, and `cluster` holds pgraft's own settings.

import { assertEquals, assertStringIncludes } from "@std/assert";
import type { RecordedRequest } from "../../../tests/kits/cli/cli_kit.ts";
import { ctl, fakeRoutes } from "../../../tests/kits/cli/ctl_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { EXIT } from "../../framework/failure.ts";

/** Compares a text with the snapshot of its exact wording, in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

const CONFIG = {
  version: 3,
  author: "ann",
  comment: "slow",
  at_ms: 0,
  parameters: { jit: "off", work_mem: "64MB" },
  cluster: { synchronous_mode: "strict" },
  members: [
    { id: 1, version: 3, pending_restart: [], error: null },
    { id: 2, version: 3, pending_restart: ["max_connections"], error: null },
    { id: 3, version: 2, pending_restart: [], error: "It does not start" },
  ],
};
/** The changes that `NODE` reports for a write, whatever it was sent. Null means that a parameter is not set. */
const CHANGES = [
  { name: "jit", from: null, to: "off" },
  { name: "port", from: "1", to: null },
  { name: "work_mem", from: "4MB", to: "64MB" },
];

const NODE = fakeRoutes({
  "GET /v1/config": CONFIG,
  "POST /v1/config": { ...CONFIG, version: 4, changes: CHANGES },
  "POST /v1/config/rollback": { ...CONFIG, version: 4, changes: [] },
});

/** Returns the body of the request that writes the configuration. */
function writtenBody(seen: readonly RecordedRequest[]): Record<string, unknown> {
  const write = seen.find(({ method }) => method === "POST");
  return Object(write?.body);
}

Deno.test("config show prints the settings with the nodes that have not applied them", async (t) => {
  const { code, out } = await ctl(["config", "show"], NODE);

  assertEquals(code, EXIT.ok);
  assertStringIncludes(out, "work_mem = 64MB");
  assertStringIncludes(out, "node 2 requires a restart to apply: max_connections");
  assertStringIncludes(out, "node 3 is still on configuration version 2");
  await assertWording(t, out);
});

Deno.test("config get prints a parameter, whatever the case of its name", async () => {
  const { out } = await ctl(["config", "get", "JIT"], NODE);

  assertEquals(out, "off\n");
});

Deno.test("config get prints a cluster setting", async () => {
  const { out } = await ctl(["config", "get", "synchronous_mode"], NODE);

  assertEquals(out, "strict\n");
});

Deno.test("config get fails for a parameter that is not set", async (t) => {
  const { code, err } = await ctl(["config", "get", "fsync"], NODE);

  assertEquals(code, EXIT.failure);
  assertStringIncludes(err, '"fsync" is not set');
  await assertWording(t, err);
});

Deno.test("config set sends its changes on condition that the version it has read is still current", async () => {
  const args = ["config", "set", "work_mem=64MB", "a.b=x=y", "synchronous_mode=off", "--unset", "port"];

  const { seen } = await ctl(args, NODE, { env: { USER: "ann" } });

  assertEquals(writtenBody(seen), {
    parameters: { work_mem: "64MB", "a.b": "x=y", port: null },
    cluster: { synchronous_mode: "off" },
    author: "ann",
    comment: "",
    expected_version: CONFIG.version,
  });
});

Deno.test("config set prints the changes that the node reports", async (t) => {
  const { code, out, err } = await ctl(["config", "set", "work_mem=64MB", "jit=off", "--unset", "port"], NODE);

  assertEquals(code, EXIT.ok);
  assertEquals(err, "");
  assertStringIncludes(out, "+ jit = off\n- port = 1\n~ work_mem = 64MB (was 4MB)");
  await assertWording(t, out);
});

Deno.test("config set says what keeps a change from taking effect everywhere", async (t) => {
  // Node 3 is down, and `CONFIG` shows that node 2 needs a restart for this parameter.
  const changes = [{ name: "max_connections", from: null, to: "200" }];
  const missing = [{ node_id: 3, node: "n3", reason: "It is down" }];
  const node = fakeRoutes({ "GET /v1/config": CONFIG, "POST /v1/config": { ...CONFIG, changes, missing } });

  const { out } = await ctl(["config", "set", "max_connections=200"], node);

  assertStringIncludes(out, "n3 will apply the change later. It is down");
  assertStringIncludes(out, "A restart is required for max_connections");
  await assertWording(t, out);
});

Deno.test("config set --dry-run has the node check the change", async () => {
  const { seen } = await ctl(["config", "set", "jit=off", "--dry-run"], NODE);

  assertEquals(writtenBody(seen)["dry_run"], true);
});

Deno.test("config set --dry-run says what would need a restart", async (t) => {
  const node = fakeRoutes({
    "GET /v1/config": CONFIG,
    "POST /v1/config": { ...CONFIG, changes: CHANGES, needs_restart: ["port"] },
  });

  const { out } = await ctl(["config", "set", "jit=off", "--dry-run"], node);

  assertStringIncludes(out, "port takes effect after a restart");
  await assertWording(t, out);
});

Deno.test("config set needs a setting", async () => {
  const { code, seen } = await ctl(["config", "set"], NODE);

  assertEquals(code, EXIT.usage);
  assertEquals(seen, []);
});

Deno.test("config set rejects a name without a value", async () => {
  const { code, seen } = await ctl(["config", "set", "work_mem"], NODE);

  assertEquals(code, EXIT.usage);
  assertEquals(seen, []);
});

Deno.test("config diff compares a version with the applied settings", async (t) => {
  const node = fakeRoutes({
    "GET /v1/config?version=2": { ...CONFIG, parameters: { work_mem: "4MB" }, cluster: {} },
    "GET /v1/config": {
      ...CONFIG,
      parameters: { jit: "off", work_mem: "64MB" },
      cluster: { synchronous_mode: "strict" },
    },
  });

  const { out } = await ctl(["config", "diff", "2"], node);

  assertStringIncludes(out, "+ jit = off\n+ synchronous_mode = strict\n~ work_mem = 64MB (was 4MB)");
  await assertWording(t, out);
});

Deno.test("config history shows what each version changed", async (t) => {
  const node = fakeRoutes({ "GET /v1/config/history": { versions: [{ ...CONFIG, version: 3, changes: CHANGES }] } });

  const { out } = await ctl(["config", "history"], node);

  assertStringIncludes(out, "Version 3");
  assertStringIncludes(out, "  + jit = off\n  - port = 1\n  ~ work_mem = 64MB (was 4MB)");
  await assertWording(t, out);
});

Deno.test("config rollback sends the version to return to", async () => {
  const { seen } = await ctl(["config", "rollback", "2", "--expect", "3"], NODE);

  assertEquals(writtenBody(seen)["version"], 2);
});

Deno.test("config rollback says when nothing differs", async (t) => {
  const node = fakeRoutes({
    "GET /v1/config": CONFIG,
    "POST /v1/config/rollback": { ...CONFIG, version: 4, changes: [] },
  });

  const { out } = await ctl(["config", "rollback", "2", "--expect", "3"], node);

  assertStringIncludes(out, "No changes to apply");
  await assertWording(t, out);
});

Deno.test("config export prints sections of pgraft.conf", async () => {
  const node = fakeRoutes({ "GET /v1/config": { ...CONFIG, hba: [{ name: "a", rule: "local all all peer # ours" }] } });

  const { out } = await ctl(["config", "export"], node);

  assertEquals(out.split("\n"), [
    "[cluster]",
    "synchronous_mode = strict",
    "[postgresql.parameters]",
    "jit = off",
    "work_mem = 64MB",
    "[postgresql.hba]",
    'a = "local all all peer # ours"',
    "",
  ]);
});

Deno.test("config export fails if the node has redacted a value", async () => {
  const redactedRule = { name: "a", rule: null };
  const node = fakeRoutes({ "GET /v1/config": { ...CONFIG, hba: [redactedRule] } });

  const { code, out } = await ctl(["config", "export"], node);

  assertEquals(code, EXIT.failure);
  assertEquals(out, "");
});
