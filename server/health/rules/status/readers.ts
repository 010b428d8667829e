/**
 * The health rule for the standbys that a router's read-only port avoids, because it cannot connect to them.
 *
 * @module
 */
import type { Facts, MemberFacts } from "../facts.ts";
import type { Drafts, Rule } from "../rule.ts";
import { outageOf } from "./causes.ts";

const MAX_NAMED_ROUTERS = 5;

export const READER_RULES: readonly Rule[] = [{ check: "sessions", cluster: checkUnreachableStandbys }];

/**
 * Yields one finding for each standby. It belongs to no node: the fault may be at either end, and a standalone router's
 * word must not mark a node as faulty.
 */
function* checkUnreachableStandbys({ members }: Facts): Drafts {
  // Other findings report a standby that does not stream.
  for (const standby of members.filter(({ state }) => state === "streaming")) {
    const reasons = reasonsByRouter(members, standby);
    const [first] = reasons.keys();
    if (first === undefined) continue;

    yield {
      severity: "warning",
      code: "router_standby_unreachable",
      subject: standby.name,
      title: `${reasons.size === 1 ? first : "several routers"} cannot connect to the standby ${standby.name}`,
      text: `${standby.name} gets no new read-only sessions from ${describeRouters(reasons)}. ` +
        `Check the firewall and the network on the way to the PostgreSQL port of ${standby.name}, and its certificate`,
      command: "pgraft ctl health doctor",
      causes: outageOf(standby),
    };
  }
}

/** Why each router cannot connect to a standby. Two nodes may name a standalone router that has just changed its node. */
function reasonsByRouter(members: readonly MemberFacts[], standby: MemberFacts): Map<string, string> {
  const reasons = new Map<string, string>();
  for (const { name, routers } of members) {
    for (const { member, standalone, reason } of routers?.unreachableStandbys ?? []) {
      if (member !== standby.id) continue;
      const router = standalone
        ? `the standalone router at ${standalone.host} (${standalone.caller})`
        : `the router on ${name}`;
      reasons.set(router, reason);
    }
  }
  return reasons;
}

/** Names a few routers, and gives each reason once. */
function describeRouters(reasons: ReadonlyMap<string, string>): string {
  const named = [...reasons].slice(0, MAX_NAMED_ROUTERS);
  const clauses = [...Map.groupBy(named, ([, reason]) => reason)].map(([reason, group]) => {
    const routers = group.map(([router]) => router).join(", ");
    return `${routers}, because ${reason}`;
  });
  if (reasons.size > named.length) clauses.push("other routers");
  return clauses.join(", nor from ");
}
