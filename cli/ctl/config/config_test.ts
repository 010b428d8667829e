import { assertEquals, assertStringIncludes } from "@std/assert";
import { ctl, fakeRoutes } from "../../../tests/kits/cli/ctl_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";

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
const CHANGES = [
  { name: "jit", from: null, to: "off" },
  { name: "port", from: "1", to: null },
  { name: "work_mem", from: "4MB", to: "64MB" },
];

const NODE = fakeRoutes({
  "GET /v1/config": CONFIG,
  "GET /v1/config?version=2": {
    ...CONFIG,
    parameters: { work_mem: "4MB" },
    // Version 2 has no cluster settings recorded.
    cluster: {},
  },
  "GET /v1/config/history": { versions: [{ ...CONFIG, changes: CHANGES }] },
  "POST /v1/config": { ...CONFIG, version: 4, changes: CHANGES },
  "POST /v1/config/rollback": { ...CONFIG, version: 4, changes: [] },
});

Deno.test("config show prints the applied settings, and the nodes that have not applied them", async (t) => {
  const { code, out } = await ctl(["config", "show"], NODE);
  assertEquals(code, 0);
  await assertWording(t, out);
});

Deno.test("config get prints a value, and fails for a parameter that is not set", async (t) => {
  assertEquals((await ctl(["config", "get", "JIT"], NODE)).out, "off\n");
  const mode = await ctl(["config", "get", "synchronous_mode"], NODE);
  assertEquals(mode.out, "strict\n");

  const { code, err } = await ctl(["config", "get", "fsync"], NODE);
  assertEquals(code, 1);
  await assertWording(t, err);
});

Deno.test("config set sends the version that it read as expected_version", async (t) => {
  const args = ["config", "set", "work_mem=64MB", "a.b=x=y", "synchronous_mode=off", "--unset", "port"];
  const { code, out, err, seen } = await ctl(args, NODE, { env: { USER: "ann" } });
  assertEquals([code, err], [0, ""]);
  await assertWording(t, out);

  const [_read, write] = seen;
  assertEquals(write?.body, {
    parameters: { work_mem: "64MB", "a.b": "x=y", port: null },
    cluster: { synchronous_mode: "off" },
    author: "ann",
    comment: "",
    expected_version: 3,
  });
});

Deno.test("config set names the members that lack the change, and a restart that it needs", async (t) => {
  const changes = [{ name: "max_connections", from: null, to: "200" }];
  const missing = [{ node_id: 3, node: "n3", reason: "It is down" }];
  const node = fakeRoutes({ "GET /v1/config": CONFIG, "POST /v1/config": { ...CONFIG, changes, missing } });

  await assertWording(t, (await ctl(["config", "set", "max_connections=200"], node)).out);
});

Deno.test("config set --dry-run has the node check the change, and says what needs a restart", async (t) => {
  const node = fakeRoutes({
    "GET /v1/config": CONFIG,
    "POST /v1/config": { ...CONFIG, changes: CHANGES, needs_restart: ["port"] },
  });
  const { out, seen } = await ctl(["config", "set", "jit=off", "--dry-run"], node);
  await assertWording(t, out);

  const [_read, write] = seen;
  assertStringIncludes(JSON.stringify(write?.body), '"dry_run":true');
});

Deno.test("config diff compares a version with the applied settings", async (t) => {
  const { out } = await ctl(["config", "diff", "2"], NODE);
  await assertWording(t, out);
});

Deno.test("config history shows what each version changed", async (t) => {
  const { out } = await ctl(["config", "history"], NODE);
  await assertWording(t, out);
});

Deno.test("config rollback says when nothing differs", async (t) => {
  const args = ["config", "rollback", "2", "--expect", "3"];
  const { out, seen } = await ctl(args, NODE);
  await assertWording(t, out);

  const [_read, write] = seen;
  assertEquals((write?.body as { version: number }).version, 2);
});

for (const args of [["config", "set"], ["config", "set", "work_mem"]]) {
  Deno.test(`ctl ${args.join(" ")} exits 2 and changes nothing`, async () => {
    const { code, seen } = await ctl(args, NODE);
    assertEquals([code, seen.length], [2, 0]);
  });
}

Deno.test("config export prints sections of pgraft.conf, and fails if values are redacted", async () => {
  const exported = (rule: string | null) =>
    ctl(["config", "export"], fakeRoutes({ "GET /v1/config": { ...CONFIG, hba: [{ name: "a", rule }] } }));
  assertEquals(
    (await exported("local all all peer # ours")).out,
    "[cluster]\nsynchronous_mode = strict\n[postgresql.parameters]\njit = off\nwork_mem = 64MB\n" +
      '[postgresql.hba]\na = "local all all peer # ours"\n',
  );

  const { code, out } = await exported(null);
  assertEquals([code, out], [1, ""]);
});
