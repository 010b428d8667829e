/**
 * Health rules for resources that can be exhausted: connections, the key-value quota and CPU time.
 *
 * @module
 */
import { formatRoundedBytes, nodeArgument } from "../../../../base/mod.ts";
import { isNodeUnreachable } from "../../../ha/schemas.ts";
import { doubleParameter } from "../suggested_commands.ts";
import { BUSY_SHARE, type Facts, type MemberFacts } from "../facts.ts";
import type { Drafts, Rule } from "../rule.ts";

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
    title: `connections run out on ${name}`,
    text: `At the limit, new clients are refused. ${connections} of ${connectionLimit} connections are in use`,
    command: doubleParameter("max_connections", maxConnections),
  };
}

function* checkKeyQuota({ keys }: Facts): Drafts {
  const { bytes, quotaBytes } = keys;
  if (bytes <= BUSY_SHARE * quotaBytes) return;
  yield {
    severity: "warning",
    code: "kv_quota",
    title: "the keys have nearly reached their quota",
    text: "At the quota, writes of keys are refused. " +
      `They take ${formatRoundedBytes(bytes)} of ${formatRoundedBytes(quotaBytes)}. Delete some, or:`,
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
    title: `${name} is short of processor time`,
    text:
      `Its processes wait up to ${cpuWaitMs} ms for a processor. ${remedy}, or find the statements that keep it busy`,
    command: `pgraft ctl database session list ${nodeArgument(id, name)}`,
  };
}

function cpuRemedy({ throttledAtCores, runs }: MemberFacts): string {
  if (throttledAtCores) return `It uses up its CPU limit of ${throttledAtCores} cores: raise the limit`;
  if (runs === "kubernetes") return "Give it more processors with a higher CPU request";
  return "Give it more processors";
}
