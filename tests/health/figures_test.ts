/**
 * Tests the figures that the health runs compute from samples of the nodes' status and of the routers' probes.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import type { SymptomJson } from "../../server/status/finding_schemas.ts";
import { findFailedProbes, findRouterAlarms, findWithdrawals, timeUntilNotHealthyMs } from "./figures.ts";
import type { NodeSample } from "./monitor.ts";

/** A node's status at `second`. */
function sample(second: number, overrides: Partial<NodeSample>): NodeSample {
  return { atMs: second * 1000, node: "node1", hasQuorum: true, isHealthy: false, findings: [], ...overrides };
}

function finding(code: string, severity = "warning", member = "node2"): SymptomJson {
  return { code, severity, member } as SymptomJson;
}

Deno.test("findRouterAlarms() counts only the findings of failed self-tests", () => {
  const cases = [
    { found: finding("router_failing", "problem"), alarms: 1 },
    { found: finding("router_intermittent"), alarms: 1 },
    { found: finding("standalone_router_failing"), alarms: 1 },
    { found: finding("standalone_router_failing", "notice"), alarms: 0 },
    { found: finding("router_delay"), alarms: 0 },
    { found: finding("node_unreachable", "problem"), alarms: 0 },
  ];

  for (const { found, alarms } of cases) {
    assertEquals(findRouterAlarms([sample(0, { findings: [found] })]).length, alarms, found.code);
  }
});

Deno.test("findRouterAlarms() counts an alarm once while it lasts, and again when it returns", () => {
  const findings = [finding("router_failing")];
  // Two nodes report it for five seconds, and again after a pause.
  const statuses = [0, 1, 2, 3, 4, 30].flatMap((second) =>
    ["a", "b"].map((node) => sample(second, { node, findings }))
  );

  assertEquals(findRouterAlarms(statuses).length, 2);
});

Deno.test("findFailedProbes() excuses a failure only while that router is known to be down", () => {
  const probes = [
    { router: "node1", atMs: 5, isReady: false },
    { router: "node1", atMs: 11, isReady: false },
    { router: "node2", atMs: 5, isReady: false },
    { router: "node2", atMs: 6, isReady: true },
  ];

  const failed = findFailedProbes(probes, [{ router: "node1", fromMs: 0, untilMs: 10 }]);

  assertEquals(failed, [{ router: "node1", atMs: 11, isReady: false }, { router: "node2", atMs: 5, isReady: false }]);
});

Deno.test("findWithdrawals() reports a router at its third failed probe in a row", () => {
  // One character for each probe: R is ready, and - has failed.
  const marks = { node1: "--R--R", node2: "R----R" };
  const probes = Object.entries(marks).flatMap(([router, ofRouter]) =>
    Array.from(ofRouter, (mark, atMs) => ({ router, atMs, isReady: mark === "R" }))
  );

  assertEquals(findWithdrawals(probes, []), [{ router: "node2", atMs: 3, isReady: false }]);
});

Deno.test("timeUntilNotHealthyMs() ends when the last node has permanently stopped reporting Healthy", () => {
  // One character for each second on each of two nodes: H is Healthy. The fault begins at second 1.
  const cases = [
    { first: "HH---", second: "HHH--", expectedMs: 2000 },
    { first: "H--H-", second: "H----", expectedMs: 3000 },
    { first: "-----", second: "-----", expectedMs: 0 },
    { first: "H----", second: "H---H", expectedMs: null },
  ];

  for (const { expectedMs, ...verdicts } of cases) {
    const statuses = Object.entries(verdicts).flatMap(([node, marks]) =>
      Array.from(marks, (mark, second) => sample(second, { node, isHealthy: mark === "H" }))
    );
    assertEquals(timeUntilNotHealthyMs(statuses, 1000), expectedMs, JSON.stringify(verdicts));
  }
});
