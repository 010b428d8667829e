/**
 * Health rules for resources that can be exhausted: connections, the key-value quota and CPU time.
 *
 * @module
 */
import { formatRoundedBytes, nodeArgument } from "../../../../base/mod.ts";
import { isNodeUnreachable } from "../../../status/schemas.ts";
import { BUSY_SHARE, type Facts, type MemberFacts } from "../facts.ts";
import type { Drafts, Rule } from "../rule.ts";
import { doubleParameter } from "../suggested_commands.ts";

/** A node is reported if its processes wait this long to be scheduled. */
const CPU_WAIT_MS = 1000;
/** The threshold is lower for a node that has exhausted its CPU quota, which is further evidence of a shortage. */
const THROTTLED_CPU_WAIT_MS = 250;

export const LIMIT_RULES: readonly Rule[] = [
  { check: "limits", member: checkConnections, cluster: checkKeyQuota },
  { check: "limits", member: checkCpu },
];

function* checkConnections({ name, server }: MemberFacts): Drafts {
  if (!server) return;
  const { connections, connectionLimit, maxConnections } = server;
  if (connections < BUSY_SHARE * connectionLimit) return;

  yield {
    severity: connections >= connectionLimit ? "problem" : "warning",
    code: "connections",
    title: `${name} is running out of connections`,
    text: `${connections} of ${connectionLimit} connections are in use. New connections are rejected at the limit`,
    command: doubleParameter("max_connections", maxConnections),
  };
}

function* checkKeyQuota({ keys }: Facts): Drafts {
  const { bytes, quotaBytes } = keys;
  if (bytes <= BUSY_SHARE * quotaBytes) return;
  yield {
    severity: "warning",
    code: "kv_quota",
    title: "the key-value store is close to its quota",
    text: "Key-value writes are rejected once the quota is reached. " +
      `The store uses ${formatRoundedBytes(bytes)} of ${formatRoundedBytes(quotaBytes)}. ` +
      "Delete keys or increase the quota",
    command: "pgraft ctl config set kv_quota=SIZE",
  };
}

function* checkCpu(member: MemberFacts): Drafts {
  const { id, name, cpuWaitMs, throttledAtCores } = member;
  // The last figure of an unreachable node is out of date.
  if (isNodeUnreachable(member) || cpuWaitMs === undefined) return;

  const thresholdMs = throttledAtCores ? THROTTLED_CPU_WAIT_MS : CPU_WAIT_MS;
  if (cpuWaitMs < thresholdMs) return;

  const remedy = cpuRemedy(member);
  yield {
    severity: "warning",
    code: "cpu",
    title: `${name} is short of CPU`,
    text:
      `Processes are waiting up to ${cpuWaitMs} ms for a CPU. ${remedy}, or find the statements that cause the load`,
    command: `pgraft ctl database session list ${nodeArgument(id, name)}`,
  };
}

function cpuRemedy({ throttledAtCores, runs }: MemberFacts): string {
  if (throttledAtCores) return `Increase the CPU limit (throttled at ${throttledAtCores} cores)`;
  if (runs === "kubernetes") return "Increase the pod's CPU request";
  return "Add CPUs";
}
