// Tests the endpoints that are compatible with etcd's JSON gateway, in which keys and values are base64 and numbers are
// strings. The expected answers are those of etcd 3.4, except that an empty store has revision 0 here, and 1 in etcd.
//
// `withNode()` starts a single node without PostgreSQL, and `ask()` sends it an HTTP request.

import { assertEquals, assertMatch } from "@std/assert";
import { type ApiTestNode, type TestJson, withNode } from "../../tests/kits/server/api/api_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";

/** Compares the exact wording of a text with its snapshot in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

const KEY = btoa("a");
const ONE = btoa("1");
const TWO = btoa("2");

/** Sends a put that must succeed. Returns the header of the answer apart from its other fields. */
async function put(
  ask: ApiTestNode["ask"],
  request: TestJson,
): Promise<{ header: Record<string, string>; fields: TestJson }> {
  const { status, body: { header, ...fields } } = await ask("POST", "/v3/kv/put", request);
  assertEquals(status, 200);
  return { header: header as Record<string, string>, fields };
}

Deno.test("a put answers with nothing but etcd's header", () =>
  withNode(async ({ ask }) => {
    const { header, fields } = await put(ask, { key: KEY, value: ONE });

    assertEquals(fields, {});
    const { cluster_id = "", raft_term = "", ...rest } = header;
    assertMatch(cluster_id, /^[1-9]\d{0,19}$/, "a 64-bit number");
    assertMatch(raft_term, /^[1-9]\d*$/);
    // The node has the ID 1.
    assertEquals(rest, { member_id: "1", revision: "1" });
  }));

Deno.test("each put has the next revision", () =>
  withNode(async ({ ask }) => {
    await put(ask, { key: KEY, value: ONE });

    const sameKey = await put(ask, { key: KEY, value: TWO });
    const otherKey = await put(ask, { key: btoa("b") });

    assertEquals(sameKey.header.revision, "2");
    assertEquals(otherKey.header.revision, "3");
  }));

Deno.test("a put with prev_kv returns the previous record", () =>
  withNode(async ({ ask }) => {
    await put(ask, { key: KEY, value: ONE });

    const { fields } = await put(ask, { key: KEY, value: TWO, prev_kv: true });

    assertEquals(fields, { prev_kv: { key: KEY, create_revision: "1", mod_revision: "1", version: "1", value: ONE } });
  }));

Deno.test("a put with prevKv, the other spelling, omits a previous value that is empty", () =>
  withNode(async ({ ask }) => {
    await put(ask, { key: KEY });

    const { fields } = await put(ask, { key: KEY, value: ONE, prevKv: true });

    assertEquals(fields, { prev_kv: { key: KEY, create_revision: "1", mod_revision: "1", version: "1" } });
  }));

Deno.test("a put with prev_kv returns no record for a new key", () =>
  withNode(async ({ ask }) => {
    await put(ask, { key: btoa("b") });

    const { fields } = await put(ask, { key: btoa("bb"), value: ONE, prev_kv: true });

    assertEquals(fields, {});
  }));

Deno.test("a put ignores unknown fields and the lease 0", () =>
  withNode(async ({ ask }) => {
    const withString = await put(ask, { key: KEY, lease: "0", nonsense: 1 });
    const withNumber = await put(ask, { key: KEY, lease: 0 });

    assertEquals(withString.fields, {});
    assertEquals(withNumber.fields, {});
  }));

Deno.test("a put accepts JSON with the content type of a form, which curl sends by default", () =>
  withNode(async ({ ask }) => {
    const headers = { "content-type": "application/x-www-form-urlencoded" };

    const { status } = await ask("POST", "/v3/kv/put", JSON.stringify({ key: KEY }), headers);

    assertEquals(status, 200);
  }));

Deno.test("a put that is repeated with its Idempotency-Key is applied once", () =>
  withNode(async ({ ask }) => {
    const headers = { "idempotency-key": "once" };

    const first = await ask("POST", "/v3/kv/put", { key: KEY, value: ONE }, headers);
    const again = await ask("POST", "/v3/kv/put", { key: KEY, value: ONE }, headers);

    assertEquals(again.body, first.body);
    const { body: record } = await ask("GET", "/v1/kv/a");
    assertEquals(record.value, "1");
    assertEquals(record.version, 1);
  }));

/** `detail` matches the error's text, which begins with the name of the wrong field. */
const BAD_REQUESTS = [
  { name: "a put without a key", route: "put", request: { value: ONE }, detail: /^key: / },
  { name: "a put without a body", route: "put", request: "", detail: /^key: / },
  { name: "a key that is not base64", route: "put", request: { key: "*" }, detail: /^key: / },
  { name: "a key that is a number", route: "put", request: { key: 1 }, detail: /^key: / },
  { name: "malformed JSON", route: "put", request: "{", detail: /JSON/ },
  {
    name: "a prev_kv that is not a boolean",
    route: "put",
    request: { key: KEY, prev_kv: "yes" },
    detail: /^prev_kv: /,
  },
  { name: "a lease, which is not supported,", route: "put", request: { key: KEY, lease: "7" }, detail: /^lease: / },
  {
    name: "ignore_value, which is not supported,",
    route: "put",
    request: { key: KEY, ignore_value: true },
    detail: /^ignore_value: /,
  },
  { name: "a revision that is not a number", route: "compaction", request: { revision: "x" }, detail: /^revision: / },
  { name: "a negative revision", route: "compaction", request: { revision: "-1" }, detail: /^revision: / },
];

for (const { name, route, request, detail } of BAD_REQUESTS) {
  Deno.test(`${name} is a bad request`, (t) =>
    withNode(async ({ ask }) => {
      const { status, body } = await ask("POST", `/v3/kv/${route}`, request);

      assertEquals(status, 400);
      assertEquals(body.code, "bad_request");
      assertMatch(String(body.detail), detail);
      await assertWording(t, body.detail);
    }));
}

Deno.test("the status has etcd's fields", () =>
  withNode(async ({ ask }) => {
    const { status, body } = await ask("POST", "/v3/maintenance/status", {});

    assertEquals(status, 200);
    assertEquals(Object.keys(body), [
      "header",
      "version",
      "dbSize",
      "leader",
      "raftIndex",
      "raftTerm",
      "raftAppliedIndex",
      "dbSizeInUse",
    ]);
    assertEquals(body.version, "1.2.3", "the version of the test node");
    assertEquals(body.leader, "1");
  }));

Deno.test("the list of members has the URLs for peers and for clients", () =>
  withNode(async ({ ask, api }) => {
    const { body } = await ask("POST", "/v3/cluster/member/list", {});

    const members = body.members as TestJson[];
    assertEquals(members.length, 1);
    const { peerURLs, ...rest } = members[0] ?? {};
    assertMatch(String(peerURLs), /^http:\/\/127\.0\.0\.1:\d+$/);
    assertEquals(rest, { ID: "1", name: "node1", clientURLs: [`http://${api}`] });
  }));

/** Writes the revisions 1 to 3, and compacts the history up to revision 2. */
async function compactUpToRevision2(ask: ApiTestNode["ask"]): Promise<void> {
  for (const value of [ONE, TWO, ONE]) await put(ask, { key: KEY, value });
  const { status } = await ask("POST", "/v3/kv/compaction", { revision: "2" });
  assertEquals(status, 200);
}

Deno.test("a compacted revision cannot be watched", () =>
  withNode(async ({ ask }) => {
    await compactUpToRevision2(ask);

    const { status, body } = await ask("GET", "/v1/watch?from=2");

    assertEquals(status, 410);
    assertEquals(body.oldest_revision, 3);
  }));

const GRPC_OUT_OF_RANGE = 11;
const BAD_COMPACTIONS = [
  { name: "a compacted revision", revision: "2", error: "etcdserver: mvcc: required revision has been compacted" },
  { name: "a future revision", revision: "99", error: "etcdserver: mvcc: required revision is a future revision" },
];

for (const { name, revision, error } of BAD_COMPACTIONS) {
  Deno.test(`the compaction of ${name} fails with etcd's error`, () =>
    withNode(async ({ ask }) => {
      await compactUpToRevision2(ask);

      const { status, body } = await ask("POST", "/v3/kv/compaction", { revision });

      assertEquals(status, 400);
      assertEquals(body.code, GRPC_OUT_OF_RANGE);
      assertEquals(body.error, error);
      assertEquals(body.message, error);
    }));
}
