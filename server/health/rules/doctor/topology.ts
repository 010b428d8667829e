/**
 * The doctor's rules for whether there are enough nodes, and whether they can all connect to each other.
 *
 * @module
 */
import { quoteShellWord, splitHostPort } from "../../../../base/mod.ts";
import { commandsFor } from "../deployment_commands.ts";
import { areAllNodesHealthy, type Facts, type MemberFacts, memberOf } from "../facts.ts";
import type { Drafts, Rule } from "../rule.ts";
import { EXPLAIN } from "../suggested_commands.ts";

const MIN_VOTERS = 3;

export const TOPOLOGY_RULES: readonly Rule[] = [
  { check: "nodes", cluster: checkRedundancy },
  { check: "reachability", member: checkReachability },
];

function* checkRedundancy({ members, service, sync, paused, candidates }: Facts): Drafts {
  // An outage, or commits that wait for no standby, already have a more urgent finding.
  if (service?.writable === false || sync?.degraded) return;

  // Missing evidence, a pause and a lack of candidates also leave no spare node, but are reported elsewhere.
  const isLayoutAtFault = service?.code !== "fault_tolerance_unknown" && !paused && candidates !== 0;
  const voters = members.filter(({ raft }) => raft !== "learner");
  if (voters.length < MIN_VOTERS) {
    yield {
      severity: "warning",
      code: "few_voters",
      title: "writes may stop if a node fails",
      text: "The cluster has fewer than three voting nodes. Add a database node or a witness",
      command: commandsFor(...members).addNode,
    };
  } else if (service?.spare_nodes === 0 && isLayoutAtFault && areAllNodesHealthy(members)) {
    yield {
      severity: "warning",
      code: "no_spare",
      title: "writes may stop if a node fails",
      text: service.text,
      command: EXPLAIN,
    };
  }
}

function* checkReachability({ name, links = [] }: MemberFacts, facts: Facts): Drafts {
  const allLinks = facts.members.flatMap((member) => member.links ?? []);
  for (const { to, port, address, error } of links) {
    if (error === null) continue;

    const other = memberOf(facts, to);
    // Blame the network only if the target is known to be up: it sent the doctor its own measurements, or another
    // node reached the same port. A target that is down has its own finding.
    const ownMeasurements = port === "Raft" ? other?.links : other?.server;
    const isReachedByOthers = allLinks.some((link) => link.to === to && link.port === port && link.error === null);
    if (!ownMeasurements && !isReachedByOthers) continue;

    const target = splitHostPort(address);
    yield {
      severity: "problem",
      code: "unreachable",
      title: `${name} cannot reach ${port} on ${other?.name}`,
      text:
        `Could not connect to ${address}: ${error}. Check the firewall, and the listen and advertise settings in [${port.toLowerCase()}] on ${other?.name}. Then test the connection`,
      command: `nc -zv ${quoteShellWord(target?.host ?? "HOST")} ${target?.port ?? "PORT"}`,
    };
  }
}
