// Tests the endpoints that are compatible with etcd's JSON gateway, in which keys and values are base64: "YQ==" is "a",
// and "Yg==" is "b".
//
// `withNode()` starts a single node without PostgreSQL, and `ask()` sends it an HTTP request.

import { assertEquals, assertMatch } from "@std/assert";
import { type ApiTestNode, type TestJson, withNode } from "../../tests/kits/server/api/api_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";

const assertWording = wordingOf(import.meta.url);

const [ONE, TWO] = ["MQ==", "Mg=="];
const FIRST = { key: "YQ==", create_revision: "1", mod_revision: "1", version: "1", value: ONE };
const EMPTY = { key: "Yg==", create_revision: "3", mod_revision: "3", version: "1" };

/**
 * Puts and etcd 3.4's answers to them, without the header and on an empty store. Revisions are one lower here, for etcd
 * counts an empty store as revision 1.
 */
const PUTS: readonly (readonly [request: TestJson, answer: TestJson])[] = [
  [{ key: "YQ==", value: ONE }, {}],
  [{ key: "YQ==", value: TWO, prev_kv: true }, { prev_kv: FIRST }],
  [{ key: "Yg==" }, {}],
  [{ key: "Yg==", value: ONE, prevKv: true }, { prev_kv: EMPTY }],
  [{ key: "YmI=", value: ONE, prev_kv: true }, {}],
  [{ key: "YQ==", lease: "0", nonsense: 1 }, {}],
  [{ key: "YQ==", lease: 0 }, {}],
];

Deno.test("etcd's put answers field by field as etcd does", () =>
  withNode(async ({ ask }) => {
    for (const [index, [request, expected]] of PUTS.entries()) {
      const { status, body } = await ask("POST", "/v3/kv/put", request);
      const { header, ...rest } = body;
      assertEquals([status, rest], [200, expected], JSON.stringify(request));
      assertEquals(checkHeader(header), String(index + 1));
    }
  }));

function checkHeader(header: unknown): unknown {
  const { cluster_id, member_id, revision, raft_term, ...more } = header as Record<string, string>;
  assertMatch(cluster_id ?? "", /^[1-9]\d{0,19}$/);
  assertMatch(raft_term ?? "", /^[1-9]\d*$/);
  assertEquals([member_id, more], ["1", {}]);
  return revision;
}

Deno.test("etcd's status has etcd's fields", () =>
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
    assertEquals([body.version, body.leader], ["1.2.3", "1"]);
  }));

Deno.test("the etcd routes reject malformed requests and unsupported options", (t) =>
  withNode(async ({ ask }) => {
    const cases: [route: string, request: unknown, detail: RegExp][] = [
      ["put", { value: ONE }, /^key: /],
      ["put", "", /^key: /],
      ["put", { key: "*" }, /^key: /],
      ["put", { key: 1 }, /^key: /],
      ["put", "{", /JSON/],
      ["put", { key: "YQ==", prev_kv: "yes" }, /^prev_kv: /],
      ["put", { key: "YQ==", lease: "7" }, /^lease: /],
      ["put", { key: "YQ==", ignore_value: true }, /^ignore_value: /],
      ["compaction", { revision: "x" }, /^revision: /],
      ["compaction", { revision: "-1" }, /^revision: /],
    ];
    const messages: Record<string, string> = {};

    for (const [route, request, detail] of cases) {
      const answer = await ask("POST", `/v3/kv/${route}`, request);
      assertEquals([answer.status, answer.body.code], [400, "bad_request"]);
      assertMatch(String(answer.body.detail), detail);
      messages[`${route} ${JSON.stringify(request)}`] = String(answer.body.detail);
    }

    await assertWording(t, messages);
    await assertAcceptsFormContentType({ ask });
  }));

/** Programs for etcd's gateway name no content type, or a form's, as curl does. */
async function assertAcceptsFormContentType({ ask }: Pick<ApiTestNode, "ask">): Promise<void> {
  const body = JSON.stringify({ key: "YQ==" });
  const form = { "content-type": "application/x-www-form-urlencoded" };
  assertEquals((await ask("POST", "/v3/kv/put", body, form)).status, 200);
}

Deno.test("an etcd put with an Idempotency-Key happens once", () =>
  withNode(async ({ ask }) => {
    const once = { "idempotency-key": "once" };
    const put = { key: "YQ==", value: ONE };
    const first = await ask("POST", "/v3/kv/put", put, once);
    const again = await ask("POST", "/v3/kv/put", put, once);

    assertEquals(again.body, first.body);

    const { body } = await ask("GET", "/v1/kv/a");
    assertEquals([body.value, body.version], ["1", 1]);
  }));

Deno.test("etcd's list of members names peers and clients", () =>
  withNode(async ({ ask, api }) => {
    const { body } = await ask("POST", "/v3/cluster/member/list", {});
    const [member, ...more] = body.members as TestJson[];
    const { peerURLs, ...rest } = member ?? {};

    assertMatch(String(peerURLs), /^http:\/\/127\.0\.0\.1:\d+$/);
    assertEquals([rest, more], [{ ID: "1", name: "node1", clientURLs: [`http://${api}`] }, []]);
  }));

Deno.test("a compaction ends watches from before it, and is refused with etcd's errors", () =>
  withNode(async ({ ask }) => {
    for (const value of [ONE, TWO, ONE]) {
      await ask("POST", "/v3/kv/put", { key: "YQ==", value });
    }

    const compacted = await ask("POST", "/v3/kv/compaction", { revision: "2" });
    assertEquals(compacted.status, 200);

    const cases = [
      ["2", "etcdserver: mvcc: required revision has been compacted"],
      ["99", "etcdserver: mvcc: required revision is a future revision"],
    ];

    for (const [revision, error] of cases) {
      const { status, body } = await ask("POST", "/v3/kv/compaction", { revision });
      assertEquals([status, body.code, body.error, body.message], [400, 11, error, error]);
    }

    const watch = await ask("GET", "/v1/watch?from=2");
    assertEquals([watch.status, watch.body.oldest_revision], [410, 3]);
  }));
