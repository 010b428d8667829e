/**
 * Health rules for the nodes' routers. Only a router's self-tests raise these findings. What else is known of it only
 * explains them, and chooses the remedy.
 *
 * @module
 */
import { formatHostPort } from "../../../../base/mod.ts";
import type { SelfTestJson } from "../../../router/self_test/schemas.ts";
import { hasExpiredCertificate } from "../../measure/facts.ts";
import { commandsFor } from "../deployment_commands.ts";
import { type Facts, failoverMembers, type MemberFacts, memberOf } from "../facts.ts";
import type { Cause, Drafts, FindingDraft, Rule } from "../rule.ts";
import { EXPLAIN } from "../suggested_commands.ts";
import { fullDiskOf, linkFaultsOf } from "./causes.ts";

/** A single outage, such as a pause of a virtual machine, is over when it ends. */
const MIN_OUTAGES = 2;
/** One router's outages may be due to its own link, and a failover would then move the primary behind that link. */
const MIN_TESTED_ROUTERS = 2;

export const ROUTER_RULES: readonly Rule[] = [
  { check: "reachability", member: checkIntermittentPrimary },
  { check: "reachability", member: checkSelfTest },
];

function* checkSelfTest(member: MemberFacts, facts: Facts): Drafts {
  const test = member.routers?.selfTest;
  if (test?.state !== "failing" && test?.state !== "intermittent") return;
  // While nobody can write, every router fails, and the status reports that instead.
  if (!facts.service?.writable && facts.service?.code !== "connections_failing") return;

  const { text: advice, command } = remedyOf(member, test);
  const causes = knownCausesOf(member, facts);
  if (test.state === "failing") {
    yield {
      severity: "problem",
      code: "router_failing",
      title: `clients cannot log in through the router on ${member.name}`,
      text: `Its self-tests fail with "${test.error}". ${advice}`,
      command,
      causes,
    };
    return;
  }

  yield {
    severity: "warning",
    code: "router_intermittent",
    title: `logins through the router on ${member.name} have recently failed`,
    text: `Its self-tests have failed within the last minute, most recently with "${test.error}". ${advice}`,
    command,
    causes,
  };
}

function remedyOf(member: MemberFacts, test: SelfTestJson): Pick<FindingDraft, "text" | "command"> {
  if (member.isRouterHung) {
    return {
      text: "The thread's sessions are stalled and still hold their locks. " +
        "Restart pgraft on that node, which terminates all sessions of its router",
      command: commandsFor(member).restart,
    };
  }
  if (member.routerLacksCertificate && member.server?.hasSsl) {
    return {
      text: "PostgreSQL has ssl on, but the router has no certificate. " +
        "Set auto_tls, or tls_cert, tls_key and tls_ca, in [postgresql], and restart pgraft",
      command: commandsFor(member).restart,
    };
  }
  if (test.is_full) {
    return {
      text: "Close the connections that an application has leaked, or raise the limit. " +
        "To see the router's sessions, run this on that node",
      command: "pgraft ctl node router status",
    };
  }
  return {
    text: "Connect through another node. Check that this one can reach the primary's PostgreSQL port, " +
      "that the others can reach its Raft port, and the TLS settings",
    command: "pgraft ctl health doctor",
  };
}

function knownCausesOf(member: MemberFacts, facts: Facts): Cause[] {
  const primary = memberOf(facts, facts.primary?.id);
  if (!primary) return fullDiskOf(member);

  const expired = [member, primary].filter((node) => hasExpiredCertificate(node, "postgresql"));
  const certificates = expired.map(({ id }): Cause => ({ code: "certificate_expiry", memberId: id }));
  return [...linkFaultsOf(primary), ...certificates, ...fullDiskOf(member)];
}

/**
 * Blames the primary's link if the routers of all its standbys fail on and off. Any message ends a silence, so such a
 * link never causes a failover (R7), and only an operator can move the primary.
 */
function* checkIntermittentPrimary(primary: MemberFacts, facts: Facts): Drafts {
  if (primary.id !== facts.primary?.id) return;
  const tested = failoverMembers(facts).flatMap(({ id, name, site, routers }) => {
    const test = routers?.selfTest;
    const isStandby = id !== primary.id && site === primary.site;
    return isStandby && test && test.state !== "drained" ? [{ name, outages: test.is_full ? 0 : test.outages }] : [];
  });
  if (tested.length < MIN_TESTED_ROUTERS) return;
  // The counts differ, because the tests are not simultaneous.
  const counts = tested.map(({ outages }) => outages);
  const count = Math.max(...counts);
  if (count < MIN_OUTAGES || counts.includes(0)) return;

  const { name, host, port } = primary;
  const address = host && port ? formatHostPort({ host, port }) : name;
  const from = tested.map((router) => router.name).join(", ");
  const canMove = facts.hasReachableSuccessor;
  yield {
    severity: "warning",
    code: "primary_intermittent",
    title: `the primary ${name} is intermittently unreachable`,
    text: `The routers on ${from} failed to reach ${address} up to ${count} times in the last minute. ` +
      "No failover follows while each interruption is shorter than failover_timeout. " +
      `Check that host and its network${canMove ? ", or move the primary with this command on another node" : ""}`,
    command: canMove ? "pgraft ctl failover" : EXPLAIN,
  };
}
