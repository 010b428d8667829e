/**
 * In the dry run of a switchover, each router checks that it can connect to the targets: the standbys that may be
 * promoted. Node 1 is the primary. A standalone router runs on an application's host, so its answer is not trusted.
 * `NO_SESSIONS` is an empty answer.
 *
 * @module
 */
import { assertEquals, assertStringIncludes } from "@std/assert";
import { NO_TAGS } from "../../pg/cluster/mod.ts";
import { fakeServerOf, openRouterFixture } from "../../tests/kits/server/router/router_kit.ts";
import {
  openPhase,
  reportsByMember,
  routedMember,
  routedPrimaryReport,
  routedStandbyReport,
  routedState,
} from "../../tests/kits/server/router/routes_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import { NO_SESSIONS, type SessionAnswer, type TargetCheck } from "./data_path/questions.ts";
import { listUnreachableTargets, possibleTargets, withAttributedChecks } from "./target_checks.ts";

/** Compares a text with its snapshot in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

/** The primary's term of office. */
const EPOCH = 1;
/** A standalone router, as its node has authenticated it. */
const STANDALONE = { caller: "token web", host: "10.0.1.1" };
/** The question that a dry run, or "survey", asks each router. */
const CHECK_NODES_2_AND_3 = { kind: "survey", targets: [2, 3] } as const;

/** Returns the IDs of the targets in a cluster of a primary and one standby, node 2. */
function targetsWith(standby = routedMember(2), report = routedStandbyReport(2, EPOCH)): number[] {
  // `winner` is the node that became the primary.
  const state = routedState(openPhase(EPOCH), { winner: 1, epoch: EPOCH }, [routedMember(1), standby]);
  const observations = reportsByMember([1, routedPrimaryReport(1, EPOCH)], [2, report]);
  return possibleTargets(state, observations).map(({ id }) => id);
}

Deno.test("possibleTargets() lists a streaming standby, but not the primary", () => {
  assertEquals(targetsWith(routedMember(2)), [2]);
});

Deno.test("possibleTargets() omits a read replica", () => {
  const replica = routedMember(2, { isReplica: true });

  assertEquals(targetsWith(replica), []);
});

Deno.test("possibleTargets() omits a standby that is tagged nofailover", () => {
  const tagged = routedMember(2, { tags: { ...NO_TAGS, nofailover: true } });

  assertEquals(targetsWith(tagged), []);
});

Deno.test("possibleTargets() omits a stopped standby", () => {
  const stopped = routedStandbyReport(2, EPOCH, { state: "stopped" });

  assertEquals(targetsWith(routedMember(2), stopped), []);
});

Deno.test("a router tells a target that refuses the connection from one that never answers", async () => {
  await using fixture = await openRouterFixture();
  // Node 2 stops listening. The fake server of node 3 accepts the connection, and stays silent.
  fakeServerOf(fixture, 2)[Symbol.dispose]();

  const { checks } = await fixture.router.query(CHECK_NODES_2_AND_3);

  assertEquals(checks, [{ member: 2, result: "connection" }, { member: 3, result: "timeout" }]);
});

Deno.test("withAttributedChecks() replaces the name that a standalone router claims to have", () => {
  const forged: TargetCheck = { member: 2, result: "tls", standalone: { caller: "token other", host: "10.9.9.9" } };
  const answer = { ...NO_SESSIONS, checks: [forged] };

  const { checks } = withAttributedChecks(answer, { kind: "survey", targets: [2] }, STANDALONE);

  assertEquals(checks, [{ member: 2, result: "tls", standalone: STANDALONE }]);
});

Deno.test("withAttributedChecks() returns exactly one check for each requested target", () => {
  const duplicate: TargetCheck = { member: 2, result: "tls" };
  const unrequested: TargetCheck = { member: 9, result: "tls" };
  const answer = { ...NO_SESSIONS, checks: [duplicate, duplicate, unrequested] };

  const { checks } = withAttributedChecks(answer, CHECK_NODES_2_AND_3, STANDALONE);

  // The router has said nothing about node 3.
  assertEquals(checks, [
    { member: 2, result: "tls", standalone: STANDALONE },
    { member: 3, result: "unknown", standalone: STANDALONE },
  ]);
});

/** A router's answer about node 2. */
function answerWith(result: TargetCheck["result"]): SessionAnswer {
  return { ...NO_SESSIONS, checks: [{ member: 2, result }] };
}

/** A router of an older release answers without any checks. */
const OLD_ANSWER = NO_SESSIONS;

/** Lists the routers that cannot reach node 2, given the answer that one node has passed on. */
function unreachableFrom(nodeId: number, answer: SessionAnswer): ReturnType<typeof listUnreachableTargets> {
  const answers = [{ node_id: nodeId, node: `n${nodeId}`, answer }];
  return listUnreachableTargets([routedMember(2)], answers, (id) => `n${id}`);
}

Deno.test("listUnreachableTargets() omits a router that has connected", () => {
  assertEquals(unreachableFrom(1, answerWith("connected")), []);
});

const FAILURES = [
  {
    name: "a node's router whose TLS handshake failed",
    nodeId: 2,
    answer: answerWith("tls"),
    reason: "tls",
    says: "The router on n2 cannot connect to n2: the TLS handshake failed",
  },
  {
    name: "a standalone router that timed out",
    nodeId: 3,
    answer: withAttributedChecks(answerWith("timeout"), CHECK_NODES_2_AND_3, STANDALONE),
    reason: "timeout",
    says: "The standalone router at 10.0.1.1 (token web) cannot connect to n2: the connection timed out",
  },
  {
    name: "a standalone router of an older release as unknown",
    nodeId: 4,
    answer: withAttributedChecks(OLD_ANSWER, CHECK_NODES_2_AND_3, STANDALONE),
    reason: "unknown",
    says: "Could not check whether the standalone router at 10.0.1.1 (token web) can connect to n2",
  },
  {
    name: "a node of an older release as unknown",
    nodeId: 5,
    answer: OLD_ANSWER,
    reason: "unknown",
    says: "Could not check whether the routers of n5 can connect to n2",
  },
];

for (const { name, nodeId, answer, reason, says } of FAILURES) {
  Deno.test(`listUnreachableTargets() reports ${name}`, async (t) => {
    const [entry, ...others] = unreachableFrom(nodeId, answer);

    assertEquals(entry?.node_id, nodeId);
    assertEquals(entry?.reason, reason);
    assertEquals(others, []);
    assertStringIncludes(entry?.text ?? "", says);
    await assertWording(t, entry?.text);
  });
}
