/**
 * Tests the model that predicts how a cluster responds to each firewall fault.
 *
 * There are five hosts, and each runs a connection router: the Raft voters `primary`, `standby` and `other-standby`,
 * the non-voting `replica`, and the `application`, which is not a node. A router works if it can connect to the
 * primary, and can "confirm" with the Raft leader that this is still the primary. The application's router confirms
 * through any node's API. A router is "in contact" while the cluster hears from it.
 *
 * A fault is named `PORT/CLIENT-to-SERVER/DROPS`, where DROPS is `new` connections or `all` packets. A fault of the
 * Raft port also names the Raft leader at its start. A node hears another over the Raft connection that it opened
 * itself.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { present } from "../../../base/mod.ts";
import { blockedLinks, enumerateFaults, type Fault, nameOf, type Role, ROLES } from "./cases.ts";
import { type Expectation, expectationOf, type RouterExpectation } from "./model.ts";

const FAULTS = enumerateFaults();

function expectationNamed(name: string): Expectation {
  return expectationOf(present(FAULTS.find((fault) => nameOf(fault) === name), name));
}

function routersThat(faultName: string, matches: (router: RouterExpectation) => boolean): Role[] {
  const { routers } = expectationNamed(faultName);
  return ROLES.filter((role) => matches(routers[role]));
}

/** Asserts that exactly these routers fail under a fault. */
function assertFailingRouters(faultName: string, expected: { inContact?: Role[]; outOfContact?: Role[] }): void {
  const inContact = routersThat(faultName, (router) => router.outcome === "fails" && router.isInContact === true);
  const outOfContact = routersThat(faultName, (router) => router.outcome === "fails" && router.isInContact === false);
  assertEquals(inContact, expected.inContact ?? [], faultName);
  assertEquals(outOfContact, expected.outOfContact ?? [], faultName);
}

function assertNoRouterFails(faultName: string): void {
  assertFailingRouters(faultName, {});
}

/** The routers whose read-only port must avoid a standby or the replica. */
function avoidingRouters(faultName: string): Role[] {
  return routersThat(faultName, ({ avoidsStandby }) => avoidsStandby);
}

function faultsWherePrimary(fate: Expectation["primary"]): string[] {
  return FAULTS.filter((fault) => expectationOf(fault).primary === fate).map(nameOf);
}

Deno.test("enumerateFaults() blocks each link, each node's port, and that port on all nodes", () => {
  // The two standbys are interchangeable unless one is the leader, so mirror images are left out.
  // That leaves three kinds of node, with 3 * 2 links between different kinds and one between the standbys.
  const linksOfNodes = 3 * 2 + 1;
  const linksOfApplication = 3;
  const setups = [
    { port: "postgres", leader: "primary", links: linksOfNodes + linksOfApplication, nodes: 3 },
    { port: "api", leader: "primary", links: linksOfNodes + linksOfApplication, nodes: 3 },
    // The application does not use the Raft port.
    { port: "raft", leader: "primary", links: linksOfNodes, nodes: 3 },
    // Here all four nodes differ, and each has a link to the three others.
    { port: "raft", leader: "other-standby", links: 4 * 3, nodes: 4 },
  ];
  const onAllNodes = 1;
  const kindsOfDrop = ["new", "all"].length;

  for (const { port, leader, links, nodes } of setups) {
    const faults = FAULTS.filter((fault) => fault.port === port && fault.leader === leader);
    assertEquals(faults.length, kindsOfDrop * (links + nodes + onAllNodes), `${port}, led by ${leader}`);
  }
});

Deno.test("nameOf() gives each fault its own name", () => {
  const distinctNames = new Set(FAULTS.map(nameOf));

  assertEquals(distinctNames.size, FAULTS.length);
});

Deno.test("blockedLinks() keeps a port that is blocked for everyone open to its own host", () => {
  const fault: Fault = { port: "raft", from: "everyone", to: "standby", drops: "all", leader: "primary" };

  const blockedClients = blockedLinks(fault).map(({ from }) => from);

  assertEquals(blockedClients, ["primary", "other-standby", "replica"]);
});

Deno.test("the primary changes only if no standby streams from it, or no possible leader hears it", () => {
  assertEquals(faultsWherePrimary("changes"), [
    "postgres/everyone-to-primary/all",
    "raft/everyone-to-primary/all/leader-on-primary",
    "raft/everyone-to-primary/all/leader-on-other-standby",
  ]);
});

Deno.test("the primary is lost without a successor only if no node can stream from any other", () => {
  assertEquals(faultsWherePrimary("lost"), ["postgres/everyone-to-every-node/all"]);
});

Deno.test("a router fails if it cannot connect to the primary", () => {
  assertFailingRouters("postgres/replica-to-primary/new", { inContact: ["replica"] });
  assertFailingRouters("postgres/application-to-primary/all", { inContact: ["application"] });
  assertFailingRouters("postgres/everyone-to-primary/new", {
    inContact: ["standby", "other-standby", "replica", "application"],
  });
});

Deno.test("no router fails if a failover replaces the unreachable primary", () => {
  assertNoRouterFails("postgres/everyone-to-primary/all");
});

Deno.test("no router fails if only a standby's PostgreSQL is unreachable", () => {
  assertNoRouterFails("postgres/everyone-to-standby/all");
});

Deno.test("every router fails if the primary is lost without a successor", () => {
  assertFailingRouters("postgres/everyone-to-every-node/all", { inContact: [...ROLES] });
});

Deno.test("no router fails if Raft keeps its established connections", () => {
  assertNoRouterFails("raft/everyone-to-every-node/new/leader-on-primary");
});

Deno.test("a node's router fails if its link to the Raft leader is blocked in either direction", () => {
  assertFailingRouters("raft/standby-to-primary/all/leader-on-primary", { inContact: ["standby"] });
  assertFailingRouters("raft/primary-to-replica/all/leader-on-primary", { inContact: ["replica"] });
  assertFailingRouters("raft/primary-to-other-standby/all/leader-on-other-standby", { inContact: ["primary"] });
});

Deno.test("no router fails if the blocked Raft link is between two followers", () => {
  assertNoRouterFails("raft/standby-to-primary/all/leader-on-other-standby");
});

Deno.test("no router fails if a leader that cannot hear the primary can hand over to a standby that does", () => {
  assertNoRouterFails("raft/other-standby-to-primary/all/leader-on-other-standby");
});

Deno.test("a node's router fails out of contact if nobody can reach the node's Raft port", () => {
  assertFailingRouters("raft/everyone-to-standby/all/leader-on-primary", { outOfContact: ["standby"] });
  assertFailingRouters("raft/everyone-to-primary/all/leader-on-primary", { outOfContact: ["primary"] });
  assertFailingRouters("raft/everyone-to-other-standby/all/leader-on-other-standby", {
    outOfContact: ["other-standby"],
  });
});

Deno.test("the application's router works while it can reach another node's API", () => {
  assertNoRouterFails("api/application-to-primary/all");
});

Deno.test("the application's router fails out of contact if it can reach no API", () => {
  assertFailingRouters("api/everyone-to-every-node/all", { outOfContact: ["application"] });
});

Deno.test("a router's outcome is left open only if it depends on established connections to the API", () => {
  const hasOpenOutcome = (name: string): boolean => routersThat(name, ({ outcome }) => outcome === "either").length > 0;

  const undecidedFaults = FAULTS.map(nameOf).filter(hasOpenOutcome);

  assertEquals(undecidedFaults, ["api/everyone-to-every-node/new"]);
});

Deno.test("a router avoids a standby or replica that it cannot connect to", () => {
  assertEquals(avoidingRouters("postgres/application-to-replica/new"), ["application"]);
  assertEquals(
    avoidingRouters("postgres/everyone-to-standby/all"),
    ["primary", "other-standby", "replica", "application"],
  );
});

Deno.test("no router avoids a standby that still accepts its connections", () => {
  assertEquals(avoidingRouters("postgres/standby-to-primary/all"), []);
  assertEquals(avoidingRouters("api/everyone-to-standby/all"), []);
});
