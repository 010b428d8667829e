/**
 * Tests the figures by which long test runs judge pgraft's health reporting. They are computed from two kinds of
 * sample: a node's status, which lists "findings" (things that are wrong or worth knowing), and a load balancer's
 * "probe" of a router. A router also runs "self-tests", and an "alarm" is a finding that says that these fail.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import type { SymptomJson } from "../../server/status/finding_schemas.ts";
import { findFailedProbes, findRouterAlarms, findWithdrawals, timeUntilNotHealthyMs } from "./figures.ts";
import type { NodeSample, ProbeSample } from "./monitor.ts";

const FAULT_START_MS = 1000;
/** No router is stopped on purpose. */
const NO_STOPS = [] as const;

/** A node's status at `second`. */
function statusAt(second: number, overrides: Partial<NodeSample>): NodeSample {
  return { atMs: second * 1000, node: "node1", hasQuorum: true, isHealthy: false, findings: [], ...overrides };
}

/** A finding about node2, with only the fields that the figures read. */
function finding(code: SymptomJson["code"], severity: SymptomJson["severity"]): SymptomJson {
  return { code, severity, member: "node2" } as SymptomJson;
}

function countAlarms(reported: SymptomJson): number {
  return findRouterAlarms([statusAt(0, { findings: [reported] })]).length;
}

/** The statuses of two nodes that both report the same alarm at each of these seconds. */
function alarmAtSeconds(seconds: readonly number[]): NodeSample[] {
  const findings = [finding("router_failing", "warning")];
  return seconds.flatMap((second) => ["node1", "node2"].map((node) => statusAt(second, { node, findings })));
}

/** One probe per character and millisecond, from 0: `R` is ready, and `-` has failed. */
function probeTimeline(router: string, marks: string): ProbeSample[] {
  return Array.from(marks, (mark, atMs) => ({ router, atMs, isReady: mark === "R" }));
}

/** One status per character and second, from 0: `H` is Healthy, and `-` is not. */
function statusTimeline(node: string, marks: string): NodeSample[] {
  return Array.from(marks, (mark, second) => statusAt(second, { node, isHealthy: mark === "H" }));
}

Deno.test("findRouterAlarms() counts the findings of failed self-tests", () => {
  assertEquals(countAlarms(finding("router_failing", "problem")), 1);
  assertEquals(countAlarms(finding("router_intermittent", "warning")), 1);
  assertEquals(countAlarms(finding("standalone_router_failing", "warning")), 1);
});

Deno.test("findRouterAlarms() ignores a finding that is only a notice", () => {
  assertEquals(countAlarms(finding("standalone_router_failing", "notice")), 0);
});

Deno.test("findRouterAlarms() ignores findings about anything but self-tests", () => {
  assertEquals(countAlarms(finding("router_delay", "warning")), 0);
  assertEquals(countAlarms(finding("node_unreachable", "problem")), 0);
});

Deno.test("findRouterAlarms() counts a lasting alarm once, however many nodes report it", () => {
  const alarms = findRouterAlarms(alarmAtSeconds([0, 1, 2, 3, 4]));

  assertEquals(alarms.length, 1);
});

Deno.test("findRouterAlarms() counts an alarm again when it returns after a pause", () => {
  // A pause of more than 3 s separates two alarms.
  const alarms = findRouterAlarms(alarmAtSeconds([0, 1, 2, 3, 4, 30]));

  assertEquals(alarms.length, 2);
});

Deno.test("findFailedProbes() ignores a successful probe", () => {
  const probe = { router: "node2", atMs: 6, isReady: true };

  assertEquals(findFailedProbes([probe], NO_STOPS), []);
});

Deno.test("findFailedProbes() excuses a failure while the router is stopped on purpose", () => {
  const stop = { router: "node1", fromMs: 0, untilMs: 10 };
  const probe = { router: "node1", atMs: 5, isReady: false };

  assertEquals(findFailedProbes([probe], [stop]), []);
});

Deno.test("findFailedProbes() reports a failure after the router's stop has ended", () => {
  const stop = { router: "node1", fromMs: 0, untilMs: 10 };
  const probe = { router: "node1", atMs: 11, isReady: false };

  assertEquals(findFailedProbes([probe], [stop]), [probe]);
});

Deno.test("findFailedProbes() reports a failure while only another router is stopped", () => {
  const stop = { router: "node1", fromMs: 0, untilMs: 10 };
  const probe = { router: "node2", atMs: 5, isReady: false };

  assertEquals(findFailedProbes([probe], [stop]), [probe]);
});

Deno.test("findWithdrawals() reports a router at its third failed probe in a row, as a load balancer would", () => {
  const probes = [...probeTimeline("node1", "--R--R"), ...probeTimeline("node2", "R----R")];

  const withdrawals = findWithdrawals(probes, NO_STOPS);

  assertEquals(withdrawals, [{ router: "node2", atMs: 3, isReady: false }]);
});

Deno.test("timeUntilNotHealthyMs() ends when the last node stops reporting Healthy", () => {
  const statuses = [...statusTimeline("node1", "HH---"), ...statusTimeline("node2", "HHH--")];

  // node2 is the last, at second 3.
  assertEquals(timeUntilNotHealthyMs(statuses, FAULT_START_MS), 3000 - FAULT_START_MS);
});

Deno.test("timeUntilNotHealthyMs() includes a node's relapse to Healthy", () => {
  const statuses = [...statusTimeline("node1", "H--H-"), ...statusTimeline("node2", "H----")];

  // The relapse of node1 ends at second 4.
  assertEquals(timeUntilNotHealthyMs(statuses, FAULT_START_MS), 4000 - FAULT_START_MS);
});

Deno.test("timeUntilNotHealthyMs() is 0 if no node reported Healthy even before the fault", () => {
  const statuses = [...statusTimeline("node1", "-----"), ...statusTimeline("node2", "-----")];

  assertEquals(timeUntilNotHealthyMs(statuses, FAULT_START_MS), 0);
});

Deno.test("timeUntilNotHealthyMs() is null if a node still reports Healthy at the end", () => {
  const statuses = [...statusTimeline("node1", "H----"), ...statusTimeline("node2", "H---H")];

  assertEquals(timeUntilNotHealthyMs(statuses, FAULT_START_MS), null);
});
