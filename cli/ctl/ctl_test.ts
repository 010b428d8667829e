import { assertEquals, assertStringIncludes } from "@std/assert";
import { freePort } from "../../tests/kits/base/ports.ts";
import { type FakeIoOptions, maskVolatile, runMain } from "../../tests/kits/cli/cli_kit.ts";
import { ctl } from "../../tests/kits/cli/ctl_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";

const assertWording = wordingOf(import.meta.url);

const REQUESTS: Array<[args: string[], route: string, body: unknown]> = [
  [["node", "add", "4", "h:7400"], "POST /v1/nodes", { id: 4, raft_address: "h:7400" }],
  [
    ["add-node", "4", "h", "7400", "--role", "witness"],
    "POST /v1/nodes",
    { id: 4, raft_address: "h:7400", role: "witness" },
  ],
  [
    ["node", "add", "4", "h:1", "--expected-configuration", "5"],
    "POST /v1/nodes",
    { id: 4, raft_address: "h:1", expected_configuration_index: 5 },
  ],
  [["node", "remove", "4", "-y"], "DELETE /v1/nodes/4", null],
  [["remove-node", "4", "--force", "--yes"], "DELETE /v1/nodes/4?force=true", null],
  [["raft", "promote", "4"], "POST /v1/nodes/4/promote", {}],
  [["raft", "transfer"], "POST /v1/transfer", {}],
  [["raft", "transfer", "2"], "POST /v1/transfer", { target: 2 }],
  [["raft", "election"], "POST /v1/election", {}],
  [["raft", "snapshot"], "POST /v1/snapshot", {}],
  [["kv", "put", "a/b ?", "v"], "PUT /v1/kv/a%2Fb%20%3F", { value: "v" }],
  [["kv", "put", "k", "v", "--if-revision", "0"], "PUT /v1/kv/k", { value: "v", if_revision: 0 }],
  [["kv", "put", "k", "/w==", "--base64"], "PUT /v1/kv/k", { value_base64: "/w==" }],
  [["kv", "put", "k", "aGk=", "--base64"], "PUT /v1/kv/k", { value: "hi" }],
  [["kv", "put", "k", "-"], "PUT /v1/kv/k", { value: "from input\n" }],
  [["kv", "put", "k", "--file", "bin"], "PUT /v1/kv/k", { value_base64: "/wA=" }],
  [["kv", "put", "k", "--file", "bom"], "PUT /v1/kv/k", { value: "\ufeffx" }],
  [["kv", "cas", "k", "old", "new"], "PUT /v1/kv/k", { value: "new", if_value: "old" }],
  [["kv", "delete", "k"], "DELETE /v1/kv/k", null],
  [["kv", "delete", "k", "--if-revision", "7"], "DELETE /v1/kv/k?if_revision=7", null],
  [["kv", "get", "k", "--stale"], "GET /v1/kv/k?stale=true", null],
  [["kv", "list"], "GET /v1/kv?limit=100", null],
  [["kv", "list", "a&b", "-n5", "--stale"], "GET /v1/kv?prefix=a%26b&limit=5&stale=true", null],
  [["raft", "log", "append", "x"], "POST /v1/log", { data: "x" }],
  [["raft", "log", "read"], "GET /v1/log?from=1&limit=100", null],
  [["raft", "log", "read", "7", "--stale"], "GET /v1/log/7?stale=true", null],
];

/** Standard input, a file that is not UTF-8, and one that starts with a byte order mark. */
const FAKE_IO: FakeIoOptions = {
  input: "from input\n",
  files: { bin: new Uint8Array([255, 0]), bom: new Uint8Array([0xef, 0xbb, 0xbf, 0x78]) },
};

for (const [args, route, body] of REQUESTS) {
  Deno.test(`ctl ${args.join(" ")} sends ${route}`, async () => {
    const { code, seen, err } = await ctl(args, () => Response.json({}), FAKE_IO);
    const [first] = seen;

    assertEquals([code, err, seen.length], [0, "", 1]);
    assertEquals(`${first?.method} ${first?.path}`, route);
    assertEquals(first?.body, body);
    const isChange = !route.startsWith("GET");
    assertEquals(first?.headers.get("content-type"), isChange ? "application/json" : null);
    assertEquals(first?.headers.has("idempotency-key"), isChange);
  });
}

const OUTPUTS: Array<[args: string[], response: unknown, stdout: string]> = [
  [["kv", "put", "k", "v", "-q"], { revision: 6, created: false }, ""],
  [["kv", "get", "k"], { key: "k", value: "v\x1b" }, "v\x1b"],
  [["kv", "get", "k"], { key: "k", value_base64: "aGk=" }, "hi"],
  [["kv", "get", "k", "--base64"], { key: "k", value: "hi" }, "aGk=\n"],
  [["kv", "list", "--keys"], { kvs: [{ key: "k" }, { key: "l" }] }, "k\nl\n"],
  [["kv", "list", "--keys"], { kvs: [] }, ""],
  [["raft", "log", "append", "x"], { index: 12 }, "12\n"],
  [["raft", "log", "append", "x", "-q"], { index: 12 }, "12\n"],
  [["raft", "log", "read", "7"], { index: 7, data: "d" }, "d"],
  [
    ["raft", "log", "read"],
    { entries: [{ index: 1, data: "a" }, { index: 2, data_base64: "/w==" }] },
    "1  a\n2  /w==\n",
  ],
];

for (const [args, response, expected] of OUTPUTS) {
  Deno.test(`ctl ${args.join(" ")} prints ${JSON.stringify(expected)}`, async () => {
    const { code, out } = await ctl(args, () => Response.json(response));

    assertEquals([code, out], [0, expected]);
  });
}

const REPORTS: Array<[string[], unknown]> = [
  [["raft", "transfer"], { leader_id: 2, term: 7 }],
  [["kv", "put", "k", "v"], { revision: 5, created: true }],
  [["kv", "put", "k", "v"], { revision: 6, created: false }],
  [["kv", "delete", "k"], { revision: 7, deleted: 1 }],
  [["kv", "delete", "k"], { revision: 7, deleted: 0 }],
  [["kv", "list"], { kvs: [] }],
  [["kv", "list"], { kvs: [{ key: "k", mod_revision: 3, value: "a\nb" }] }],
  [["raft", "log", "wait", "7"], { index: 7 }],
];

for (const [args, response] of REPORTS) {
  Deno.test(`ctl ${args.join(" ")} reports ${JSON.stringify(response)}`, async (t) => {
    const { code, out } = await ctl(args, () => Response.json(response));

    assertEquals(code, 0);
    await assertWording(t, out);
  });
}

Deno.test("--json prints the API's response to a write, even with --quiet", async () => {
  const response = { revision: 5, created: true };
  const { out } = await ctl(["kv", "put", "k", "v", "--json", "-q"], () => Response.json(response));

  assertEquals(JSON.parse(out), response);
});

Deno.test("kv get escapes control characters on a terminal", async () => {
  const { out } = await ctl(["kv", "get", "k"], () => Response.json({ value: "a\x1b[2J\n" }), { isTerminal: true });

  assertEquals(out, "a\\u001b[2J\n\n");
});

Deno.test("kv list notes that the result was truncated", async (t) => {
  const { err } = await ctl(["kv", "list", "-n1"], () => Response.json({ kvs: [{ key: "k" }], more: true }));

  await assertWording(t, err);
});

const INVALID_ARGS: string[][] = [
  ["kv", "put", "k"],
  ["kv", "put", "k", "v", "--file", "bin"],
  ["kv", "put", "k", "%%", "--base64"],
  ["node", "add", "4", "h"],
];

for (const args of INVALID_ARGS) {
  Deno.test(`ctl ${args.join(" ")} exits 2 and sends no request`, async (t) => {
    const { code, err, seen } = await ctl(args, () => Response.json({}), FAKE_IO);

    assertEquals([code, seen.length], [2, 0]);
    await assertWording(t, err);
  });
}

Deno.test("kv put --file names a file that does not exist", async (t) => {
  const { code, err } = await ctl(["kv", "put", "k", "--file", "nowhere"], () => Response.json({}));

  assertEquals(code, 1);
  await assertWording(t, err);
});

Deno.test("ctl names an address that refuses connections, and suggests pgraft serve", async (t) => {
  const api = `127.0.0.1:${freePort()}`;
  const { code, out, err } = await runMain(["ctl", "--api", api, "status"]);

  assertEquals([code, out], [1, ""]);
  assertStringIncludes(err, api);
  assertStringIncludes(err, "pgraft serve");
  await assertWording(t, maskVolatile(err));
});
