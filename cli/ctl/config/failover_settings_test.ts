import { assertEquals } from "@std/assert";
import { fakeProblem } from "../../../tests/kits/cli/cli_kit.ts";
import { ctl, fakeRoutes } from "../../../tests/kits/cli/ctl_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";

const assertWording = wordingOf(import.meta.url);

const TAGS = {
  nofailover: true,
  nosync: false,
  failover_priority: 100,
  noloadbalance: false,
  clonefrom: false,
  cascade_from: null,
};

const NODE = fakeRoutes({
  "POST /v1/pause": { paused: true },
  "POST /v1/resume": { paused: false },
  "PUT /v1/synchronous-mode": { mode: "strict" },
  "PUT /v1/nodes/3/tags": { id: 3, tags: TAGS },
  "GET /v1/explain": { mode: "quorum" },
  "GET /v1/cluster": { members: [{ id: 3, tags: TAGS }, { id: 4, tags: {} }] },
});

const REQUESTS: Array<[string[], string, unknown]> = [
  [["failover", "pause"], "POST /v1/pause", {}],
  [["failover", "resume"], "POST /v1/resume", {}],
  [["replication", "mode", "strict"], "PUT /v1/synchronous-mode", { mode: "strict", author: "" }],
  [["replication", "mode"], "GET /v1/explain", null],
  [
    ["node", "tags", "3", "nofailover=true", "nosync=no", "failover_priority=0"],
    "PUT /v1/nodes/3/tags",
    { nofailover: true, nosync: false, failover_priority: 0 },
  ],
  [["node", "tags", "3", "nofailover"], "PUT /v1/nodes/3/tags", { nofailover: true }],
  [["node", "tags", "3"], "GET /v1/cluster", null],
];

for (const [args, route, body] of REQUESTS) {
  Deno.test(`ctl ${args.join(" ")} sends ${route}`, async (t) => {
    const { code, out, err, seen } = await ctl(args, NODE);
    const [first] = seen;

    assertEquals([code, err], [0, ""]);
    assertEquals(`${first?.method} ${first?.path}`, route);
    assertEquals(first?.body, body);
    await assertWording(t, out);
  });
}

Deno.test("replication mode off warns, unless --quiet is given", async (t) => {
  const { err } = await ctl(["replication", "mode", "off"], NODE);
  await assertWording(t, err);
  assertEquals((await ctl(["replication", "mode", "off", "-q"], NODE)).err, "");
});

Deno.test("node tags and failover pause print the API's response with --json", async () => {
  const { out } = await ctl(["node", "tags", "3", "nosync=true", "--json"], NODE);
  assertEquals(JSON.parse(out), { id: 3, tags: TAGS });
  assertEquals(JSON.parse((await ctl(["failover", "pause", "-j"], NODE)).out), { paused: true });
});

const INVALID_ARGS: string[][] = [
  ["node", "tags", "3", "nofailover=maybe"],
  ["node", "tags", "3", "nofailovr=true"],
  ["node", "tags", "3", "failover_priority=1001"],
  ["node", "tags", "3", "failover_priority"],
  ["node", "tags", "3", "nosync=true=false"],
  ["replication", "mode", "auto"],
];

for (const args of INVALID_ARGS) {
  Deno.test(`ctl ${args.join(" ")} exits 2 and sends no request`, async () => {
    const { code, seen } = await ctl(args, NODE);
    assertEquals([code, seen.length], [2, 0]);
  });
}

Deno.test("node tags fails with a hint for a node without PostgreSQL", async (t) => {
  const { code, err } = await ctl(["node", "tags", "4"], NODE);
  assertEquals(code, 1);
  await assertWording(t, err);
});

Deno.test("failover pause is retried after an unknown outcome, because it is idempotent", async () => {
  const { code, seen } = await ctl(
    ["failover", "pause"],
    (_seen, count) => count === 1 ? fakeProblem(504, "outcome_unknown") : Response.json({ paused: true }),
  );
  assertEquals([code, seen.length], [0, 2]);
});
