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

/** The wait for a CPU from which a node is reported. Throttling by a CPU quota confirms a shorter wait. */
const CPU_WAIT_MS = { throttled: 250, otherwise: 1000 };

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

function* checkKeyQuota({ keys: { bytes, quotaBytes } }: Facts): Drafts {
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
  const { id, name, cpuWaitMs = 0, throttledAtCores: cores } = member;
  const thresholdMs = cores ? CPU_WAIT_MS.throttled : CPU_WAIT_MS.otherwise;
  if (isNodeUnreachable(member) || cpuWaitMs < thresholdMs) return;

  let remedy = "Give it more processors";
  if (cores) remedy = `It uses up its CPU limit of ${cores} cores: raise the limit`;
  else if (member.runs === "kubernetes") remedy += " with a higher CPU request";
  yield {
    severity: "warning",
    code: "cpu",
    title: `${name} is short of processor time`,
    text:
      `Its processes wait up to ${cpuWaitMs} ms for a processor. ${remedy}, or find the statements that keep it busy`,
    command: `pgraft ctl session list ${nodeArgument(id, name)}`,
  };
}
