import { assertEquals } from "@std/assert";
import { type ClusterPhase, NO_TAGS } from "../../../pg/cluster/mod.ts";
import type { Observations } from "../../../pg/policy/mod.ts";
import {
  openPhase,
  reportsByMember,
  routedMember,
  routedPrimaryReport,
  routedStandbyReport,
  routedState,
  sealingPhase,
} from "../../../tests/kits/server/router/routes_kit.ts";
import { computeRoutingTable, type RoutingSettings } from "../compute_routes.ts";
import type { RoutingTable } from "./route_table.ts";

const RULES: RoutingSettings = {
  maxLagBytes: 100,
  readOnlyFallback: true,
  maxLogins: 0,
  lastResort: null,
  preparedMs: 0,
};
const GRANT = { winner: 1, epoch: 4 };
const ALL_WELL = reportsByMember([1, routedPrimaryReport(1, 4)], [2, routedStandbyReport(2, 4)], [
  3,
  routedStandbyReport(3, 4),
]);

/** A table in few words: the epoch that lives, who is written to, who is read, by whom else, whose readers stay. */
function brief({ epoch, primary, standbys, fallback, readers }: RoutingTable): unknown[] {
  return [epoch, primary?.member ?? 0, standbys.map(({ member }) => member), fallback?.member ?? 0, readers];
}

const PHASES: readonly (readonly [string, ClusterPhase, unknown[]])[] = [
  ["nobody has made the database", { kind: "unformed" }, [0, 0, [], 0, [1, 2, 3]]],
  ["the epoch is open", openPhase(4), [4, 1, [2, 3], 1, [2, 3]]],
  [
    "a switchover is being prepared",
    { kind: "open", epoch: 4, switchover: { number: 1, target: 2 } },
    [4, 1, [2, 3], 1, [2, 3]],
  ],
  ["the next attempt was begun", sealingPhase(5), [0, 0, [], 0, [1, 2, 3]]],
  ["the epoch was granted and is closed", { kind: "granted", epoch: 4 }, [0, 0, [], 0, [2, 3]]],
];

for (const [when, phase, expected] of PHASES) {
  Deno.test(`computeRoutingTable() routes and ends sessions correctly when ${when}`, () => {
    const routes = computeRoutingTable(routedState(phase, GRANT), ALL_WELL, RULES);
    assertEquals(brief(routes), expected);
    assertEquals(routes.why === "", routes.primary !== null);
  });
}

const REPORTS: readonly (readonly [string, Observations, unknown[]])[] = [
  [
    "the primary has not let clients in yet",
    reportsByMember([1, routedPrimaryReport(1, 4, false)], [2, routedStandbyReport(2, 4)]),
    [4, 0, [2], 0, [2, 3]],
  ],
  [
    "the primary was heard in an older epoch only",
    reportsByMember([1, routedPrimaryReport(1, 3)], [2, routedStandbyReport(2, 4)]),
    [4, 0, [2], 0, [2, 3]],
  ],
  ["nobody was heard", reportsByMember(), [4, 0, [], 0, [2, 3]]],
  [
    "another than the granted one claims to be open",
    reportsByMember([2, routedPrimaryReport(2, 4)]),
    [4, 0, [], 0, [2, 3]],
  ],
  [
    "a standby is too far behind, and another just not",
    reportsByMember([1, routedPrimaryReport(1, 4)], [2, routedStandbyReport(2, 4, { replayLsn: 899 })], [
      3,
      routedStandbyReport(3, 4, { replayLsn: 900 }),
    ]),
    [4, 1, [3], 1, [2, 3]],
  ],
  [
    "a standby follows another epoch, and another does not stream",
    reportsByMember([1, routedPrimaryReport(1, 4)], [2, routedStandbyReport(2, 3)], [
      3,
      routedStandbyReport(3, 4, { state: "running" }),
    ]),
    [4, 1, [], 1, [2, 3]],
  ],
  [
    "a standby streams, and is still closed",
    reportsByMember([1, routedPrimaryReport(1, 4)], [2, routedStandbyReport(2, 4, { isClosed: true })], [
      3,
      routedStandbyReport(3, 4),
    ]),
    [4, 1, [3], 1, [2, 3]],
  ],
  [
    "a standby streams, and no client can log in there",
    reportsByMember([1, routedPrimaryReport(1, 4)], [2, routedStandbyReport(2, 4, { loginsRefused: "It is frozen" })], [
      3,
      routedStandbyReport(3, 4),
    ]),
    [4, 1, [3], 1, [2, 3]],
  ],
  [
    "a standby's agent is silent",
    reportsByMember([1, routedPrimaryReport(1, 4)], [2, { ...routedStandbyReport(2, 4), agent: "silent" }], [
      3,
      routedStandbyReport(3, 4),
    ]),
    [4, 1, [3], 1, [2, 3]],
  ],
];

for (const [when, seen, expected] of REPORTS) {
  Deno.test(`computeRoutingTable() holds new sessions back when ${when}`, () => {
    const routes = computeRoutingTable(routedState(openPhase(4), GRANT), seen, RULES);
    assertEquals(brief(routes), expected);
  });
}

Deno.test("computeRoutingTable() honours noloadbalance, and a fallback that is off", () => {
  const members = [1, 2, 3].map((id) => routedMember(id, { tags: { ...NO_TAGS, noloadbalance: id !== 1 } }));
  const state = routedState(openPhase(4), GRANT, members);
  assertEquals(brief(computeRoutingTable(state, ALL_WELL, RULES)), [4, 1, [], 1, [2, 3]]);
  const rules = { ...RULES, readOnlyFallback: false };
  assertEquals(computeRoutingTable(state, ALL_WELL, rules).fallback, null);
});

Deno.test("a node's router reads in its own zone and site, and a standalone router in the primary's whole site", () => {
  const places = [{ zone: "a" }, { zone: "a" }, { zone: "b" }, { site: "far" }];
  const state = routedState(openPhase(4), GRANT, places.map((place, at) => routedMember(at + 1, place)));
  const reports = new Map([...ALL_WELL, ...reportsByMember([4, routedStandbyReport(4, 4)])]);
  const readersNear = (near: number | undefined): number[] =>
    computeRoutingTable(state, reports, { ...RULES, near }).standbys.map(({ member }) => member);
  assertEquals([1, 4, undefined].map(readersNear), [[2], [4], [2, 3]]);
});

Deno.test("computeRoutingTable() routes no reader to a member that is in maintenance or leaving", () => {
  const members = [routedMember(1), routedMember(2, { maintenance: true }), routedMember(3, { leaving: true })];
  const state = routedState(openPhase(4), GRANT, members);
  const expected = [4, 1, [], 1, [2, 3]];
  assertEquals(brief(computeRoutingTable(state, ALL_WELL, RULES)), expected);
});

Deno.test("computeRoutingTable() routes nobody to a primary that is no longer a member", () => {
  const state = routedState(openPhase(4), GRANT, [routedMember(2), routedMember(3)]);
  assertEquals(brief(computeRoutingTable(state, ALL_WELL, RULES)), [0, 0, [], 0, [2, 3]]);
});

Deno.test("R36: a standalone router gets the same table, although JSON has no infinity", () => {
  const table = computeRoutingTable(routedState(openPhase(4), GRANT), ALL_WELL, RULES);
  assertEquals(JSON.parse(JSON.stringify(table)), table);
});

const LAGGING = routedStandbyReport(2, 4, { replayLsn: 0 });
const PRIMARY = routedPrimaryReport(1, 4);

for (
  const [when, seen, readOnlyFallback, expected] of [
    ["all standbys stream", ALL_WELL, true, []],
    ["one lags", new Map(ALL_WELL).set(2, LAGGING), false, [2]],
    ["only the primary is fit", reportsByMember([1, PRIMARY], [2, LAGGING]), true, [2, 3]],
    ["readers may not use the primary", reportsByMember([1, PRIMARY], [2, LAGGING]), false, []],
    ["the primary is unreachable too", reportsByMember([1, { ...PRIMARY, agent: "silent" }], [2, LAGGING]), true, []],
  ] as const
) {
  Deno.test(`computeRoutingTable() evicts the readers of ${expected.length} standbys when ${when}`, () => {
    const { ineligible } = computeRoutingTable(routedState(openPhase(4), GRANT), seen, { ...RULES, readOnlyFallback });
    assertEquals(ineligible, expected);
  });
}
