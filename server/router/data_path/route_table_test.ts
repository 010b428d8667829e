// Tests computeRoutingTable() on a cluster of three nodes, in which node 1 is the primary of epoch 4.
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
const PRIMARY = routedPrimaryReport(1, 4);
const STANDBY_2 = routedStandbyReport(2, 4);
const STANDBY_3 = routedStandbyReport(3, 4);
const ALL_HEALTHY = reportsByMember([1, PRIMARY], [2, STANDBY_2], [3, STANDBY_3]);

/** A routing table by node ID, with 0 for none. Existing read-only sessions may stay on the `readers`. */
interface Summary {
  readonly epoch: number;
  readonly primary: number;
  readonly standbys: readonly number[];
  readonly fallback: number;
  readonly readers: readonly number[];
}

function summarize({ epoch, primary, standbys, fallback, readers }: RoutingTable): Summary {
  return {
    epoch,
    primary: primary?.member ?? 0,
    standbys: standbys.map(({ member }) => member),
    fallback: fallback?.member ?? 0,
    readers,
  };
}

const HEALTHY: Summary = { epoch: 4, primary: 1, standbys: [2, 3], fallback: 1, readers: [2, 3] };
const NO_PRIMARY: Summary = { ...HEALTHY, primary: 0, fallback: 0 };
const NO_ROUTES: Summary = { ...NO_PRIMARY, epoch: 0, standbys: [] };

const PHASES: readonly (readonly [when: string, phase: ClusterPhase, expected: Summary])[] = [
  ["the cluster has not been bootstrapped", { kind: "unformed" }, { ...NO_ROUTES, readers: [1, 2, 3] }],
  ["the epoch is open", openPhase(4), HEALTHY],
  [
    "a switchover is being prepared",
    { kind: "open", epoch: 4, switchover: { number: 1, target: 2 } },
    HEALTHY,
  ],
  ["a change of primary has begun", sealingPhase(5), { ...NO_ROUTES, readers: [1, 2, 3] }],
  ["the new primary is chosen but not yet accepting connections", { kind: "granted", epoch: 4 }, NO_ROUTES],
];

for (const [when, phase, expected] of PHASES) {
  Deno.test(`computeRoutingTable() routes by the cluster's phase when ${when}`, () => {
    const routes = computeRoutingTable(routedState(phase, GRANT), ALL_HEALTHY, RULES);

    assertEquals(summarize(routes), expected);
    assertEquals(routes.why === "", routes.primary !== null);
  });
}

const REPORTS: readonly (readonly [when: string, reports: Observations, expected: Summary])[] = [
  [
    "the primary is not accepting connections yet",
    reportsByMember([1, routedPrimaryReport(1, 4, false)], [2, STANDBY_2]),
    { ...NO_PRIMARY, standbys: [2] },
  ],
  [
    "the primary's last report is from an older epoch",
    reportsByMember([1, routedPrimaryReport(1, 3)], [2, STANDBY_2]),
    { ...NO_PRIMARY, standbys: [2] },
  ],
  ["no node has reported", reportsByMember(), { ...NO_PRIMARY, standbys: [] }],
  [
    "a node without the grant claims to be the primary",
    reportsByMember([2, routedPrimaryReport(2, 4)]),
    { ...NO_PRIMARY, standbys: [] },
  ],
  [
    "one standby lags by more than the limit, and another by exactly the limit",
    reportsByMember([1, PRIMARY], [2, routedStandbyReport(2, 4, { replayLsn: 899 })], [
      3,
      routedStandbyReport(3, 4, { replayLsn: 900 }),
    ]),
    { ...HEALTHY, standbys: [3] },
  ],
  [
    "a standby follows another epoch, and another does not stream",
    reportsByMember([1, PRIMARY], [2, routedStandbyReport(2, 3)], [
      3,
      routedStandbyReport(3, 4, { state: "running" }),
    ]),
    { ...HEALTHY, standbys: [] },
  ],
  [
    "a standby streams but rejects connections",
    reportsByMember([1, PRIMARY], [2, routedStandbyReport(2, 4, { isClosed: true })], [3, STANDBY_3]),
    { ...HEALTHY, standbys: [3] },
  ],
  [
    "a standby streams, and no client can log in there",
    reportsByMember([1, PRIMARY], [2, routedStandbyReport(2, 4, { loginsRefused: "It is frozen" })], [3, STANDBY_3]),
    { ...HEALTHY, standbys: [3] },
  ],
  [
    "a standby's agent is unreachable",
    reportsByMember([1, PRIMARY], [2, { ...routedStandbyReport(2, 4), agent: "silent" }], [3, STANDBY_3]),
    { ...HEALTHY, standbys: [3] },
  ],
];

for (const [when, observations, expected] of REPORTS) {
  Deno.test(`computeRoutingTable() leaves out unusable servers when ${when}`, () => {
    const routes = computeRoutingTable(routedState(openPhase(4), GRANT), observations, RULES);
    assertEquals(summarize(routes), expected);
  });
}

Deno.test("computeRoutingTable() honors noloadbalance and a disabled read-only fallback", () => {
  const members = [1, 2, 3].map((id) => routedMember(id, { tags: { ...NO_TAGS, noloadbalance: id !== 1 } }));
  const state = routedState(openPhase(4), GRANT, members);
  assertEquals(summarize(computeRoutingTable(state, ALL_HEALTHY, RULES)), { ...HEALTHY, standbys: [] });

  const rules = { ...RULES, readOnlyFallback: false };
  assertEquals(computeRoutingTable(state, ALL_HEALTHY, rules).fallback, null);
});

Deno.test("a node's router reads in its own zone and site, and a standalone router in the primary's whole site", () => {
  const locations = [{ zone: "a" }, { zone: "a" }, { zone: "b" }, { site: "far" }];
  const state = routedState(openPhase(4), GRANT, locations.map((location, index) => routedMember(index + 1, location)));
  const reports = new Map([...ALL_HEALTHY, ...reportsByMember([4, routedStandbyReport(4, 4)])]);
  const readersNear = (near: number | undefined): number[] =>
    computeRoutingTable(state, reports, { ...RULES, near }).standbys.map(({ member }) => member);

  assertEquals(readersNear(1), [2]);
  assertEquals(readersNear(4), [4]);
  assertEquals(readersNear(undefined), [2, 3]);
});

Deno.test("computeRoutingTable() routes no reader to a member that is in maintenance or leaving", () => {
  const members = [routedMember(1), routedMember(2, { maintenance: true }), routedMember(3, { leaving: true })];
  const state = routedState(openPhase(4), GRANT, members);
  const expected = { ...HEALTHY, standbys: [] };

  assertEquals(summarize(computeRoutingTable(state, ALL_HEALTHY, RULES)), expected);
});

Deno.test("computeRoutingTable() routes nobody to a primary that is no longer a member", () => {
  const state = routedState(openPhase(4), GRANT, [routedMember(2), routedMember(3)]);
  assertEquals(summarize(computeRoutingTable(state, ALL_HEALTHY, RULES)), NO_ROUTES);
});

Deno.test("R36: a standalone router gets the same table, although JSON has no infinity", () => {
  const table = computeRoutingTable(routedState(openPhase(4), GRANT), ALL_HEALTHY, RULES);
  assertEquals(JSON.parse(JSON.stringify(table)), table);
});

const LAGGING = routedStandbyReport(2, 4, { replayLsn: 0 });

for (
  const [when, observations, readOnlyFallback, expected] of [
    ["all standbys stream", ALL_HEALTHY, true, []],
    ["one lags", new Map(ALL_HEALTHY).set(2, LAGGING), false, [2]],
    ["only the primary is usable", reportsByMember([1, PRIMARY], [2, LAGGING]), true, [2, 3]],
    ["readers may not use the primary", reportsByMember([1, PRIMARY], [2, LAGGING]), false, []],
    ["the primary is unreachable too", reportsByMember([1, { ...PRIMARY, agent: "silent" }], [2, LAGGING]), true, []],
  ] as const
) {
  Deno.test(`computeRoutingTable() evicts the readers of ${expected.length} standbys when ${when}`, () => {
    const { ineligible } = computeRoutingTable(routedState(openPhase(4), GRANT), observations, {
      ...RULES,
      readOnlyFallback,
    });
    assertEquals(ineligible, expected);
  });
}
