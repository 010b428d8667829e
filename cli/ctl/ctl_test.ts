// The ctl commands that map to a single API request: those for Raft's members, its key-value store and its log. They
// run against a fake node, and `seen` lists the requests that it has received.

import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import { freePort } from "../../tests/kits/base/ports.ts";
import { type FakeIoOptions, maskVolatile, type RecordedRequest, runMain } from "../../tests/kits/cli/cli_kit.ts";
import { ctl } from "../../tests/kits/cli/ctl_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import { EXIT } from "../framework/failure.ts";

/** Compares a text with the snapshot of its exact wording, in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

const acceptAll = (): Response => Response.json({});

/** Runs a command that must succeed with exactly one request, and returns that request. */
async function requestOf(args: string[], io: FakeIoOptions = {}): Promise<RecordedRequest & { route: string }> {
  const { code, err, seen: [request, ...others] } = await ctl(args, acceptAll, io);
  assertEquals(err, "");
  assertEquals(code, EXIT.ok);
  assert(request);
  assertEquals(others, []);
  return { ...request, route: `${request.method} ${request.path}` };
}

/** Runs a command that must succeed against a node that sends `response`, and returns its standard output. */
async function outputOf(line: string, response: object, io: FakeIoOptions = {}): Promise<string> {
  const { code, out, err } = await ctl(line.split(" "), () => Response.json(response), io);
  assertEquals(code, EXIT.ok, err);
  return out;
}

// Requests

const WRITES = [
  { line: "node add 4 h:7400", route: "POST /v1/nodes", body: { id: 4, raft_address: "h:7400" } },
  {
    line: "add-node 4 h 7400 --role witness",
    route: "POST /v1/nodes",
    body: { id: 4, raft_address: "h:7400", role: "witness" },
  },
  {
    line: "node add 4 h:1 --expected-configuration 5",
    route: "POST /v1/nodes",
    body: { id: 4, raft_address: "h:1", expected_configuration_index: 5 },
  },
  { line: "node remove 4 -y", route: "DELETE /v1/nodes/4", body: null },
  { line: "remove-node 4 --force --yes", route: "DELETE /v1/nodes/4?force=true", body: null },
  { line: "raft promote 4", route: "POST /v1/nodes/4/promote", body: {} },
  { line: "raft transfer", route: "POST /v1/transfer", body: {} },
  { line: "raft transfer 2", route: "POST /v1/transfer", body: { target: 2 } },
  { line: "raft election", route: "POST /v1/election", body: {} },
  { line: "raft snapshot", route: "POST /v1/snapshot", body: {} },
  { line: "raft log append x", route: "POST /v1/log", body: { data: "x" } },
  { line: "kv put k v --if-revision 0", route: "PUT /v1/kv/k", body: { value: "v", if_revision: 0 } },
  { line: "kv cas k old new", route: "PUT /v1/kv/k", body: { value: "new", if_value: "old" } },
  { line: "kv delete k", route: "DELETE /v1/kv/k", body: null },
  { line: "kv delete k --if-revision 7", route: "DELETE /v1/kv/k?if_revision=7", body: null },
];

for (const { line, route, body } of WRITES) {
  Deno.test(`ctl ${line} sends its write as JSON with an idempotency key`, async () => {
    const request = await requestOf(line.split(" "));

    assertEquals(request.route, route);
    assertEquals(request.body, body);
    assertEquals(request.headers.get("content-type"), "application/json");
    assert(request.headers.has("idempotency-key"));
  });
}

// Without -n, a list is limited to 100 items.
const READS: [line: string, route: string][] = [
  ["kv get k --stale", "GET /v1/kv/k?stale=true"],
  ["kv list", "GET /v1/kv?limit=100"],
  ["kv list a&b -n5 --stale", "GET /v1/kv?prefix=a%26b&limit=5&stale=true"],
  ["raft log read", "GET /v1/log?from=1&limit=100"],
  ["raft log read 7 --stale", "GET /v1/log/7?stale=true"],
];

for (const [line, route] of READS) {
  Deno.test(`ctl ${line} sends its read without a body or an idempotency key`, async () => {
    const request = await requestOf(line.split(" "));

    assertEquals(request.route, route);
    assertEquals(request.body, null);
    assertEquals(request.headers.get("content-type"), null);
    assertEquals(request.headers.get("idempotency-key"), null);
  });
}

Deno.test("kv put escapes the key in the path", async () => {
  const request = await requestOf(["kv", "put", "a/b ?", "v"]);

  assertEquals(request.route, "PUT /v1/kv/a%2Fb%20%3F");
  assertEquals(request.body, { value: "v" });
});

/** Runs `kv put k` with these further arguments, and returns the body that it sends for that key. */
async function bodyOfPut(args: string[], io: FakeIoOptions = {}): Promise<unknown> {
  const request = await requestOf(["kv", "put", "k", ...args], io);
  assertEquals(request.route, "PUT /v1/kv/k");
  return request.body;
}

Deno.test("kv put --base64 sends a value that is UTF-8 as text", async () => {
  assertEquals(await bodyOfPut([btoa("hi"), "--base64"]), { value: "hi" });
});

Deno.test("kv put --base64 sends any other value as base64", async () => {
  const notUtf8 = Uint8Array.of(0xff).toBase64();

  assertEquals(await bodyOfPut([notUtf8, "--base64"]), { value_base64: notUtf8 });
});

Deno.test('kv put reads the value "-" from standard input', async () => {
  assertEquals(await bodyOfPut(["-"], { input: "from input\n" }), { value: "from input\n" });
});

Deno.test("kv put --file sends a file that is not UTF-8 as base64", async () => {
  const binary = Uint8Array.of(0xff, 0);

  assertEquals(await bodyOfPut(["--file", "binary"], { files: { binary } }), { value_base64: binary.toBase64() });
});

Deno.test("kv put --file keeps a byte order mark", async () => {
  assertEquals(await bodyOfPut(["--file", "text"], { files: { text: "\ufeffx" } }), { value: "\ufeffx" });
});

// Output

Deno.test("kv put reports a new key", async (t) => {
  const out = await outputOf("kv put k v", { revision: 5, created: true });

  assertStringIncludes(out, "Created at revision 5");
  await assertWording(t, out);
});

Deno.test("kv put reports a changed key", async (t) => {
  const out = await outputOf("kv put k v", { revision: 6, created: false });

  assertStringIncludes(out, "Changed at revision 6");
  await assertWording(t, out);
});

Deno.test("kv put -q prints nothing", async () => {
  assertEquals(await outputOf("kv put k v -q", { revision: 6, created: false }), "");
});

Deno.test("kv put --json prints the API's response, even with -q", async () => {
  const response = { revision: 5, created: true };

  const out = await outputOf("kv put k v --json -q", response);

  assertEquals(JSON.parse(out), response);
});

Deno.test("kv get prints the exact value to a pipe", async () => {
  assertEquals(await outputOf("kv get k", { key: "k", value: "v\x1b" }), "v\x1b");
});

Deno.test("kv get escapes control characters on a terminal", async () => {
  // On a terminal, a line break is added after the value.
  assertEquals(await outputOf("kv get k", { value: "a\x1b[2J\n" }, { isTerminal: true }), "a\\u001b[2J\n\n");
});

Deno.test("kv get decodes a value that arrives as base64", async () => {
  assertEquals(await outputOf("kv get k", { key: "k", value_base64: btoa("hi") }), "hi");
});

Deno.test("kv get --base64 encodes the value", async () => {
  assertEquals(await outputOf("kv get k --base64", { key: "k", value: "hi" }), `${btoa("hi")}\n`);
});

Deno.test("kv delete reports a deleted key", async (t) => {
  const out = await outputOf("kv delete k", { revision: 7, deleted: 1 });

  assertStringIncludes(out, "Deleted at revision 7");
  await assertWording(t, out);
});

Deno.test("kv delete succeeds for a key that does not exist", async (t) => {
  const out = await outputOf("kv delete k", { revision: 7, deleted: 0 });

  assertStringIncludes(out, "The key does not exist");
  await assertWording(t, out);
});

Deno.test("kv list prints only the header if there are no keys", async (t) => {
  const out = await outputOf("kv list", { kvs: [] });

  assertEquals(out, "KEY  MOD_REVISION  VALUE\n");
  await assertWording(t, out);
});

Deno.test("kv list keeps each value on one line", async (t) => {
  const out = await outputOf("kv list", { kvs: [{ key: "k", mod_revision: 3, value: "a\nb" }] });

  assertStringIncludes(out, String.raw`a\u000ab`);
  await assertWording(t, out);
});

Deno.test("kv list --keys prints one line for each key", async () => {
  assertEquals(await outputOf("kv list --keys", { kvs: [{ key: "k" }, { key: "l" }] }), "k\nl\n");
  assertEquals(await outputOf("kv list --keys", { kvs: [] }), "");
});

Deno.test("kv list notes that the result was truncated", async (t) => {
  const { err } = await ctl(["kv", "list", "-n1"], () => Response.json({ kvs: [{ key: "k" }], more: true }));

  assertStringIncludes(err, "increase --limit");
  await assertWording(t, err);
});

Deno.test("raft transfer reports the new leader", async (t) => {
  const out = await outputOf("raft transfer", { leader_id: 2, term: 7 });

  assertStringIncludes(out, "node 2 is the Raft leader in term 7");
  await assertWording(t, out);
});

Deno.test("raft log append prints the entry's index, even with -q", async () => {
  assertEquals(await outputOf("raft log append x", { index: 12 }), "12\n");
  assertEquals(await outputOf("raft log append x -q", { index: 12 }), "12\n");
});

Deno.test("raft log read INDEX prints only the entry's data", async () => {
  assertEquals(await outputOf("raft log read 7", { index: 7, data: "d" }), "d");
});

Deno.test("raft log read lists the entries, with binary data as base64", async () => {
  const entries = [{ index: 1, data: "a" }, { index: 2, data_base64: "/w==" }];

  assertEquals(await outputOf("raft log read", { entries }), "1  a\n2  /w==\n");
});

Deno.test("raft log wait reports that the entry is applied", async (t) => {
  const out = await outputOf("raft log wait 7", { index: 7 });

  assertStringIncludes(out, "Entry 7 is applied");
  await assertWording(t, out);
});

// Errors

const USAGE_ERRORS = [
  { name: "kv put needs a value", line: "kv put k", message: "VALUE is missing" },
  {
    name: "kv put rejects a value together with --file",
    line: "kv put k v --file text",
    message: "both VALUE and --file",
  },
  { name: "kv put --base64 rejects invalid base64", line: "kv put k %% --base64", message: "not valid base64" },
  { name: "node add rejects an address without a port", line: "node add 4 h", message: "expected HOST:PORT" },
];

for (const { name, line, message } of USAGE_ERRORS) {
  Deno.test(name, async (t) => {
    const { code, err, seen } = await ctl(line.split(" "), acceptAll, { files: { text: "content" } });

    assertEquals(code, EXIT.usage);
    assertEquals(seen, []);
    assertStringIncludes(err, message);
    await assertWording(t, err);
  });
}

Deno.test("kv put --file names a file that does not exist", async (t) => {
  const { code, err } = await ctl(["kv", "put", "k", "--file", "nowhere"], acceptAll);

  assertEquals(code, EXIT.failure);
  assertStringIncludes(err, "Could not read file nowhere");
  await assertWording(t, err);
});

Deno.test("ctl suggests pgraft serve if its address refuses connections", async (t) => {
  const closedAddress = `127.0.0.1:${freePort()}`;

  const { code, out, err } = await runMain(["ctl", "--api", closedAddress, "status"]);

  assertEquals(code, EXIT.failure);
  assertEquals(out, "");
  assertStringIncludes(err, closedAddress);
  assertStringIncludes(err, "pgraft serve");
  await assertWording(t, maskVolatile(err));
});
