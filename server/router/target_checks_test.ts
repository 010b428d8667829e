// In the dry run of a switchover, each router checks that it can connect to the standbys that may be promoted.
import { assertEquals } from "@std/assert";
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
import { NO_SESSIONS, type TargetCheck } from "./data_path/questions.ts";
import { listUnreachableTargets, possibleTargets, withAttributedChecks } from "./target_checks.ts";

const assertWording = wordingOf(import.meta.url);

const APPLICATION = { caller: "token web", host: "10.0.1.1" };
const SURVEY = { kind: "survey", targets: [2, 3] } as const;

Deno.test("a dry run checks only the streaming standbys that may be promoted", () => {
  const state = routedState(openPhase(1), { winner: 1, epoch: 1 }, [
    routedMember(1),
    routedMember(2),
    routedMember(3, { isReplica: true }),
    routedMember(4, { tags: { ...NO_TAGS, nofailover: true } }),
    routedMember(5),
  ]);
  const observations = reportsByMember(
    [1, routedPrimaryReport(1, 1)],
    ...[2, 3, 4].map((id) => [id, routedStandbyReport(id, 1)] as const),
    [5, routedStandbyReport(5, 1, { state: "stopped" })],
  );

  assertEquals(possibleTargets(state, observations).map(({ id }) => id), [2]);
});

Deno.test("a router reports a target that refuses the connection, and one that never answers", async () => {
  await using fixture = await openRouterFixture();
  fakeServerOf(fixture, 2)[Symbol.dispose]();

  const { checks } = await fixture.router.query(SURVEY);

  assertEquals(checks, [{ member: 2, result: "connection" }, { member: 3, result: "timeout" }]);
});

Deno.test("withAttributedChecks() discards a router's forged, duplicate and unrequested checks", () => {
  const forged: TargetCheck = { member: 2, result: "tls", standalone: { caller: "token other", host: "10.9.9.9" } };
  const answer = { ...NO_SESSIONS, checks: [forged, forged, { ...forged, member: 9 }] };

  assertEquals(withAttributedChecks(answer, SURVEY, APPLICATION).checks, [
    { member: 2, result: "tls", standalone: APPLICATION },
    { member: 3, result: "unknown", standalone: APPLICATION },
  ]);
});

Deno.test("a dry run names the routers that fail, and calls those of an older release unknown", async (t) => {
  const answerWith = (result: TargetCheck["result"]) => ({ ...NO_SESSIONS, checks: [{ member: 2, result }] });
  const answers = [
    answerWith("connected"),
    answerWith("tls"),
    withAttributedChecks(answerWith("timeout"), SURVEY, APPLICATION),
    withAttributedChecks(NO_SESSIONS, SURVEY, APPLICATION),
    NO_SESSIONS,
  ].map((answer, index) => ({ node_id: index + 1, node: `n${index + 1}`, answer }));

  const unreachable = listUnreachableTargets([routedMember(2)], answers, (id) => `n${id}`);

  assertEquals(unreachable.map(({ node_id, reason }) => [node_id, reason]), [
    [2, "tls"],
    [3, "timeout"],
    [4, "unknown"],
    [5, "unknown"],
  ]);
  await assertWording(t, unreachable.map(({ text }) => text));
});
