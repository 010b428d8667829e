/**
 * Tests the model that predicts how a cluster responds to each firewall fault. A fault is named "port/from-to-
 * target/drops": it drops either new connections or all packets.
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

function routersThat({ routers }: Expectation, test: (router: RouterExpectation) => boolean): Role[] {
  return ROLES.filter((role) => test(routers[role]));
}

Deno.test("the matrix has each link and each port once, for new connections and for all packets", () => {
  const count = (port: Fault["port"], leader: Fault["leader"]): number =>
    FAULTS.filter((fault) => fault.port === port && fault.leader === leader).length;

  // Each sum has the single links, each node's port for everyone, and that port on all nodes.
  assertEquals(count("postgres", "primary"), 2 * (10 + 3 + 1));
  assertEquals(count("api", "primary"), 2 * (10 + 3 + 1));
  assertEquals(count("raft", "primary"), 2 * (7 + 3 + 1));
  assertEquals(count("raft", "other-standby"), 2 * (12 + 4 + 1));
  assertEquals(new Set(FAULTS.map(nameOf)).size, FAULTS.length);
});

Deno.test("blockedLinks() keeps a port that is blocked for everyone open to its own host", () => {
  const links = blockedLinks({ port: "raft", from: "everyone", to: "standby", drops: "all", leader: "primary" });

  assertEquals(links.map(({ from }) => from), ["primary", "other-standby", "replica"]);
});

Deno.test("the model replaces the primary only if no standby streams from it, or no possible leader can reach it", () => {
  const replaced = FAULTS.map((fault) => [nameOf(fault), expectationOf(fault).primary])
    .filter(([, primary]) => primary !== "stays");

  assertEquals(replaced, [
    ["postgres/everyone-to-primary/all", "changes"],
    ["postgres/everyone-to-every-node/all", "lost"],
    ["raft/everyone-to-primary/all/leader-on-primary", "changes"],
    ["raft/everyone-to-primary/all/leader-on-other-standby", "changes"],
  ]);
});

Deno.test("the model fails a router that cannot reach the resulting primary, or cannot confirm it", () => {
  // The routers that fail, divided by whether they are still in contact with the cluster.
  const cases: [name: string, inContact: Role[], outOfContact: Role[]][] = [
    ["postgres/replica-to-primary/new", ["replica"], []],
    ["postgres/application-to-primary/all", ["application"], []],
    ["postgres/everyone-to-primary/new", ["standby", "other-standby", "replica", "application"], []],
    ["postgres/everyone-to-primary/all", [], []],
    ["postgres/everyone-to-standby/all", [], []],
    ["postgres/everyone-to-every-node/all", [...ROLES], []],
    ["raft/everyone-to-every-node/new/leader-on-primary", [], []],
    ["raft/standby-to-primary/all/leader-on-primary", ["standby"], []],
    ["raft/standby-to-primary/all/leader-on-other-standby", [], []],
    ["raft/primary-to-replica/all/leader-on-primary", ["replica"], []],
    ["raft/everyone-to-standby/all/leader-on-primary", [], ["standby"]],
    ["raft/everyone-to-primary/all/leader-on-primary", [], ["primary"]],
    ["raft/other-standby-to-primary/all/leader-on-other-standby", [], []],
    ["raft/primary-to-other-standby/all/leader-on-other-standby", ["primary"], []],
    ["raft/everyone-to-other-standby/all/leader-on-other-standby", [], ["other-standby"]],
    ["api/application-to-primary/all", [], []],
    ["api/everyone-to-every-node/all", [], ["application"]],
  ];

  for (const [name, inContact, outOfContact] of cases) {
    const failing = ({ isInContact }: { isInContact: boolean }): Role[] =>
      routersThat(expectationNamed(name), (router) => router.outcome === "fails" && router.isInContact === isInContact);
    assertEquals(failing({ isInContact: true }), inContact, name);
    assertEquals(failing({ isInContact: false }), outOfContact, name);
  }
});

Deno.test("the model allows either outcome for a router only if it cannot open a connection to any API", () => {
  const undecided = FAULTS.filter((fault) =>
    ROLES.some((role) => expectationOf(fault).routers[role].outcome === "either")
  );

  assertEquals(undecided.map(nameOf), ["api/everyone-to-every-node/new"]);
});

Deno.test("the model has a router avoid a standby or replica that it cannot connect to", () => {
  const cases: [name: string, avoiding: Role[]][] = [
    ["postgres/application-to-replica/new", ["application"]],
    ["postgres/everyone-to-standby/all", ["primary", "other-standby", "replica", "application"]],
    ["postgres/standby-to-primary/all", []],
    ["api/everyone-to-standby/all", []],
  ];

  for (const [name, avoiding] of cases) {
    assertEquals(routersThat(expectationNamed(name), ({ avoidsStandby }) => avoidsStandby), avoiding, name);
  }
});
