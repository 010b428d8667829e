/**
 * The dry run of `pgraft adopt`. It inspects the source, derives each node's settings, and lists the differences and
 * the blockers. The resulting draft is what `coordinator/` carries out.
 *
 * @module
 */
import { formatHostPort, messageOf, present } from "../../base/mod.ts";
import { findUnroutableRules, type UnroutableRule } from "../cluster_config/hba.ts";
import type { Imported } from "../compat/import.ts";
import { listenersOf } from "../members/local/ports.ts";
import { configOfSettings } from "../members/local/require_config.ts";
import { listBlockers } from "./blockers.ts";
import type { Difference } from "./comparison.ts";
import { listDifferences } from "./differences.ts";
import { standbyRuleDifferences } from "./hba_differences.ts";
import { findPrimary, inspectMembers } from "./inspection.ts";
import type { AdoptedServerFacts, AdoptionMember, AdoptionPlan, Source, StepOutput } from "./messages.ts";
import { nodeConfigOf, tagCommandsOf } from "./node_settings.ts";
import type { AdoptionRequest, InspectedMember } from "./request.ts";
import { fromAllMembers, type RunMemberStep } from "./transport.ts";

/** A future node: its machine, its OS user, the server that it replaces, and its configuration. */
interface DraftNode {
  readonly member: AdoptionMember;
  readonly user: string;
  readonly source: Source;
  readonly server: AdoptedServerFacts;
  readonly config: Imported;
}

/** The result of a dry run. It may be carried out if it has no blockers. */
export interface AdoptionDraft {
  readonly plan: AdoptionPlan;
  /** The primary is first. */
  readonly nodes: readonly DraftNode[];
  readonly differences: readonly Difference[];
  /** The addresses that the primary will listen on. */
  readonly ports: readonly string[];
  /** The pg_hba rules that do not work for connections through pgraft's routers. */
  readonly unroutable: readonly UnroutableRule[];
  /** The reasons why the adoption must not start, as sentences for the operator. */
  readonly blockers: readonly string[];
}

/**
 * Runs every check that is possible while the source is running. Changes nothing.
 *
 * @throws {Error} If the source cannot be inspected. Any other problem is returned among the draft's blockers.
 */
export async function draftAdoption(runStep: RunMemberStep, request: AdoptionRequest): Promise<AdoptionDraft> {
  const { overrides, accepted, attempt } = request;
  // When the checks are repeated for a prepared attempt, it keeps its ID, from which its slots are named.
  const id = attempt ?? crypto.randomUUID();
  const members = await inspectMembers(runStep, request, id);
  const primary = findPrimary(members);
  const standbys = members.filter((member) => member !== primary);
  const memberOf = ({ name, host }: InspectedMember): AdoptionMember => ({ name, host });
  const nodes = [primary, ...standbys].map((member) => ({
    ...member,
    member: memberOf(member),
    config: nodeConfigOf(member, primary, members, request),
  }));
  const { server } = primary;
  const { kind } = primary.source;
  const config = await configOfSettings(nodeConfigOf(primary, primary, members, request).settings);

  const machines = await checkMachines(runStep, nodes, request);
  const machine = present(machines[0], "the primary's machine");
  const differences = [
    ...listDifferences({ source: kind, server, config, machine, overrides }),
    ...standbyRuleDifferences(primary, members, request),
  ];
  const unaccepted = differences.filter(({ name, risk }) => risk !== null && !accepted.includes(name));
  const blockers = [
    ...listBlockers(primary, members, request),
    ...machines.flatMap(({ problems }) => problems),
    ...unaccepted.map(({ name, risk }) =>
      `${name} will change: ${risk}. To accept this change, specify --accept ${name}`
    ),
  ];

  // The connectivity test listens on the Raft port, so it runs only once every machine has passed its checks.
  if (standbys.length > 0 && machines.every(({ problems }) => problems.length === 0)) {
    blockers.push(...await listConnectivityProblems(runStep, nodes, id));
  }

  const { systemId, timeline } = server;
  const plan = {
    id,
    source: kind,
    primary: memberOf(primary),
    standbys: standbys.map(memberOf),
    systemId,
    timeline,
    tags: tagCommandsOf(members),
    overrides,
    accepted,
  };
  const ports = listenersOf(config).map(({ section, key, address }) =>
    `${formatHostPort(address)} (${section}.${key})`
  );
  const unroutable = findUnroutableRules(
    config.postgresql.hba,
    machines.map(({ routerAddress }) => routerAddress),
    config.router,
  );
  return { plan, nodes, differences, ports, unroutable, blockers };
}

/**
 * Returns where a node's steps run. Null is this machine, which is the primary unless the source is Patroni. `node`
 * must be an element of `nodes`, in which the primary is first.
 */
function destinationOf(node: DraftNode, nodes: readonly DraftNode[]): AdoptionMember | null {
  const isPrimary = node === nodes[0];
  return isPrimary && node.source.kind !== "patroni" ? null : node.member;
}

/** Checks each machine against its future settings. Each problem is prefixed with its member's name. */
function checkMachines(
  runStep: RunMemberStep,
  nodes: readonly DraftNode[],
  { password, attempt }: AdoptionRequest,
): Promise<StepOutput<"checkMachine">[]> {
  return fromAllMembers(nodes.map(async (node) => {
    const { member, source, server, config } = node;
    const machine = await runStep(destinationOf(node, nodes), "checkMachine", {
      settings: config.settings,
      source,
      server,
      password: source.kind === "remote" ? password : null,
      isPrepared: attempt !== undefined,
    });
    return { ...machine, problems: machine.problems.map((problem) => `${member.name}: ${problem}`) };
  }));
}

/** Has all members call each other on the Raft port, and returns the lines of their errors. */
async function listConnectivityProblems(
  runStep: RunMemberStep,
  nodes: readonly DraftNode[],
  id: string,
): Promise<string[]> {
  const probes = nodes.map((node) =>
    runStep(destinationOf(node, nodes), "checkConnectivity", { id, settings: node.config.settings })
  );
  const failures = (await Promise.allSettled(probes)).filter((result) => result.status === "rejected");
  return failures.flatMap(({ reason }) => messageOf(reason).split("\n"));
}
