// computeRoutingTable() decides where clients go, from the cluster's state and the nodes' latest reports. Each primary
// reigns for one epoch. A change of primary goes through the phases sealing (the old one is fenced off), granted (the
// new one is chosen) and open. By default, node 1 is the primary of an open epoch, and nodes 2 and 3 are its standbys.
import { assertEquals, assertNotEquals } from "@std/assert";
import { type ClusterPhase, type DatabaseNode, NO_TAGS } from "../../../pg/cluster/mod.ts";
import type { Observation } from "../../../pg/policy/mod.ts";
import {
  openPhase,
  routedMember,
  routedPrimaryReport,
  routedStandbyReport,
  routedState,
  sealingPhase,
} from "../../../tests/kits/server/router/routes_kit.ts";
import { computeRoutingTable, type RoutingSettings } from "../compute_routes.ts";
import type { RoutingTable } from "./route_table.ts";

const EPOCH = 4;
/** The WAL position in every report, unless a test changes it. */
const PRIMARY_LSN = 1000;
const MAX_LAG_BYTES = 100;
const SETTINGS: RoutingSettings = {
  maxLagBytes: MAX_LAG_BYTES,
  readOnlyFallback: true,
  maxLogins: 0,
  lastResort: null,
  preparedMs: 0,
};

function standby(id: number, change?: Parameters<typeof routedStandbyReport>[2]): Observation {
  return routedStandbyReport(id, EPOCH, change);
}

const PRIMARY = routedPrimaryReport(1, EPOCH);
const HEALTHY_REPORTS = { 1: PRIMARY, 2: standby(2), 3: standby(3) };
const LAGGING = standby(2, { replayLsn: 0 });

interface Scenario {
  readonly phase?: ClusterPhase;
  readonly members?: readonly DatabaseNode[];
  /** By node ID. */
  readonly reports?: Readonly<Record<number, Observation>>;
  readonly settings?: Partial<RoutingSettings>;
}

function tableFor({ phase = openPhase(EPOCH), members, reports = HEALTHY_REPORTS, settings }: Scenario): RoutingTable {
  // The winner is the node that was chosen as the epoch's primary.
  const state = routedState(phase, { winner: 1, epoch: EPOCH }, members);
  const observations = new Map(Object.entries(reports).map(([id, report]) => [Number(id), report]));
  return computeRoutingTable(state, observations, { ...SETTINGS, ...settings });
}

/** A routing table by node ID. */
interface Routes {
  readonly epoch: number;
  readonly primary: number | null;
  /** Where new read-only sessions go. */
  readonly standbys: readonly number[];
  /** Where they go if there is no standby. */
  readonly fallback: number | null;
  /** Where existing read-only sessions may stay. */
  readonly readers: readonly number[];
}

function routesFor(scenario: Scenario): Routes {
  const { epoch, primary, standbys, fallback, readers } = tableFor(scenario);
  return {
    epoch,
    primary: primary?.member ?? null,
    standbys: standbys.map(({ member }) => member),
    fallback: fallback?.member ?? null,
    readers,
  };
}

const HEALTHY: Routes = { epoch: EPOCH, primary: 1, standbys: [2, 3], fallback: 1, readers: [2, 3] };
const NO_PRIMARY: Routes = { ...HEALTHY, primary: null, fallback: null };
const NO_ROUTES: Routes = { ...NO_PRIMARY, epoch: 0, standbys: [] };

const UNFORMED: ClusterPhase = { kind: "unformed" };
const PREPARING_SWITCHOVER: ClusterPhase = { kind: "open", epoch: EPOCH, switchover: { number: 1, target: 2 } };
const SEALING = sealingPhase(EPOCH + 1);
const GRANTED: ClusterPhase = { kind: "granted", epoch: EPOCH };

Deno.test("computeRoutingTable() routes to all servers of a healthy cluster", () => {
  assertEquals(routesFor({}), HEALTHY);
});

Deno.test("computeRoutingTable() keeps the routes while a switchover is being prepared", () => {
  assertEquals(routesFor({ phase: PREPARING_SWITCHOVER }), HEALTHY);
});

Deno.test("computeRoutingTable() has no routes before the cluster is bootstrapped", () => {
  assertEquals(routesFor({ phase: UNFORMED }), { ...NO_ROUTES, readers: [1, 2, 3] });
});

Deno.test("computeRoutingTable() keeps only existing readers once a change of primary has begun", () => {
  // No primary is chosen in this phase, so readers may stay on any node.
  assertEquals(routesFor({ phase: SEALING }), { ...NO_ROUTES, readers: [1, 2, 3] });
});

Deno.test("computeRoutingTable() has no routes while the chosen primary is being promoted", () => {
  // Node 1 is the chosen one. Its readers must leave, because they could write after its promotion.
  assertEquals(routesFor({ phase: GRANTED }), { ...NO_ROUTES, readers: [2, 3] });
});

Deno.test("computeRoutingTable() gives a reason only in the phases without a primary", () => {
  for (const phase of [UNFORMED, SEALING, GRANTED]) assertNotEquals(tableFor({ phase }).why, "", phase.kind);
  for (const phase of [openPhase(EPOCH), PREPARING_SWITCHOVER]) assertEquals(tableFor({ phase }).why, "");
});

Deno.test("computeRoutingTable() leaves out a primary that is not accepting connections yet", () => {
  const isAccepting = false;
  const reports = { 1: routedPrimaryReport(1, EPOCH, isAccepting), 2: standby(2) };

  assertEquals(routesFor({ reports }), { ...NO_PRIMARY, standbys: [2] });
});

Deno.test("computeRoutingTable() leaves out a primary whose report is from an older epoch", () => {
  const reports = { 1: routedPrimaryReport(1, EPOCH - 1), 2: standby(2) };

  assertEquals(routesFor({ reports }), { ...NO_PRIMARY, standbys: [2] });
});

Deno.test("computeRoutingTable() leaves out a primary that is no longer a member", () => {
  assertEquals(routesFor({ members: [routedMember(2), routedMember(3)] }), NO_ROUTES);
});

Deno.test("computeRoutingTable() leaves out nodes that have not reported", () => {
  assertEquals(routesFor({ reports: {} }), { ...NO_PRIMARY, standbys: [] });
});

Deno.test("computeRoutingTable() ignores a node that claims to be the primary without having been chosen", () => {
  const reports = { 2: routedPrimaryReport(2, EPOCH) };

  assertEquals(routesFor({ reports }), { ...NO_PRIMARY, standbys: [] });
});

Deno.test("computeRoutingTable() keeps a standby that lags by exactly the limit", () => {
  const reports = { ...HEALTHY_REPORTS, 2: standby(2, { replayLsn: PRIMARY_LSN - MAX_LAG_BYTES }) };

  assertEquals(routesFor({ reports }), HEALTHY);
});

const UNUSABLE_STANDBYS: { flaw: string; report: Observation }[] = [
  { flaw: "lags by more than the limit", report: standby(2, { replayLsn: PRIMARY_LSN - MAX_LAG_BYTES - 1 }) },
  { flaw: "follows an older epoch", report: routedStandbyReport(2, EPOCH - 1) },
  { flaw: "does not stream", report: standby(2, { state: "running" }) },
  { flaw: "rejects connections", report: standby(2, { isClosed: true }) },
  { flaw: "refuses logins", report: standby(2, { loginsRefused: "It is frozen" }) },
  { flaw: "has stopped reporting", report: { ...standby(2), agent: "silent" } },
];

for (const { flaw, report } of UNUSABLE_STANDBYS) {
  Deno.test(`computeRoutingTable() leaves out a standby that ${flaw}`, () => {
    assertEquals(routesFor({ reports: { ...HEALTHY_REPORTS, 2: report } }), { ...HEALTHY, standbys: [3] });
  });
}

Deno.test("computeRoutingTable() leaves out standbys with the tag noloadbalance", () => {
  const tags = { ...NO_TAGS, noloadbalance: true };
  const members = [routedMember(1), routedMember(2, { tags }), routedMember(3, { tags })];

  assertEquals(routesFor({ members }), { ...HEALTHY, standbys: [] });
});

Deno.test("computeRoutingTable() leaves out standbys that are in maintenance or leaving", () => {
  const members = [routedMember(1), routedMember(2, { maintenance: true }), routedMember(3, { leaving: true })];

  assertEquals(routesFor({ members }), { ...HEALTHY, standbys: [] });
});

Deno.test("computeRoutingTable() has no fallback for readers if that is disabled", () => {
  assertEquals(routesFor({ reports: { 1: PRIMARY }, settings: { readOnlyFallback: false } }).fallback, null);
});

/** A cluster with two zones in its main site, and a third standby in another site. */
const SPREAD_OUT: Scenario = {
  members: [
    routedMember(1, { zone: "a" }),
    routedMember(2, { zone: "a" }),
    routedMember(3, { zone: "b" }),
    routedMember(4, { site: "far" }),
  ],
  reports: { ...HEALTHY_REPORTS, 4: standby(4) },
};

Deno.test("a router on a node prefers the standbys that are nearest to that node", () => {
  assertEquals(routesFor({ ...SPREAD_OUT, settings: { near: 1 } }).standbys, [2], "in the same zone");
  assertEquals(routesFor({ ...SPREAD_OUT, settings: { near: 4 } }).standbys, [4], "on the same node");
});

Deno.test("a router without a node uses all standbys in the primary's site", () => {
  assertEquals(routesFor({ ...SPREAD_OUT, settings: { near: undefined } }).standbys, [2, 3]);
});

// Every router needs the whole table for rule R36 in docs/internals/rules.md, by which a session moves only to a
// primary that has its commits.
Deno.test("a routing table survives JSON, in which it is sent to routers without a node", () => {
  const table = tableFor({});

  assertEquals(JSON.parse(JSON.stringify(table)), table);
});

// Readers are evicted from an `ineligible` standby, so a standby is listed only if they have somewhere else to go.

Deno.test("no standby is ineligible in a healthy cluster", () => {
  assertEquals(tableFor({}).ineligible, []);
});

Deno.test("a lagging standby is ineligible if another standby is usable", () => {
  const table = tableFor({ reports: { ...HEALTHY_REPORTS, 2: LAGGING }, settings: { readOnlyFallback: false } });

  assertEquals(table.ineligible, [2]);
});

Deno.test("all unusable standbys are ineligible if readers can fall back to the primary", () => {
  const table = tableFor({ reports: { 1: PRIMARY, 2: LAGGING } });

  // Node 2 lags, and node 3 has not reported.
  assertEquals(table.ineligible, [2, 3]);
});

Deno.test("unusable standbys keep their readers if the fallback is disabled", () => {
  const table = tableFor({ reports: { 1: PRIMARY, 2: LAGGING }, settings: { readOnlyFallback: false } });

  assertEquals(table.ineligible, []);
});

Deno.test("unusable standbys keep their readers if the primary has stopped reporting", () => {
  const table = tableFor({ reports: { 1: { ...PRIMARY, agent: "silent" }, 2: LAGGING } });

  assertEquals(table.ineligible, []);
});
