/**
 * The dry run of `pgraft adopt`. It inspects the source, derives each node's settings, and lists the differences and
 * the blockers. The resulting draft is what `adoption.ts` carries out.
 *
 * @module
 */
import { formatHostPort, messageOf } from "../../base/mod.ts";
import type { Imported } from "../compat/import.ts";
import { findUnroutableRules, type UnroutableRule } from "../ha/config/router_rules.ts";
import { listenersOf } from "../members/local/ports.ts";
import { configOfSettings } from "../members/local/init.ts";
import { carryRules, overridesHba } from "./carry_over.ts";
import { type Difference, listDifferences } from "./differences.ts";
import { type AdoptionMember, type AdoptionPlan, slotPrefix, type Source } from "./messages.ts";
import { fromAllMembers, type RunMemberStep } from "./transport.ts";
import { nodeConfigOf, tagCommandsOf } from "./node_settings.ts";
import { listBlockers } from "./blockers.ts";
import type { AdoptionRequest, InspectedMember } from "./request.ts";

interface DraftNode {
  readonly member: AdoptionMember;
  readonly user: string;
  readonly source: Source;
  readonly config: Imported;
}

/** The result of a dry run. It may be carried out if it has no obstacles. */
export interface AdoptionDraft {
  readonly plan: AdoptionPlan;
  /** The primary is first. */
  readonly nodes: readonly DraftNode[];
  readonly differences: readonly Difference[];
  /** The addresses that the primary will listen on. */
  readonly ports: readonly string[];
  readonly unroutable: readonly UnroutableRule[];
  readonly obstacles: readonly string[];
}

/** Determines the future members, assigns their node IDs, and inspects the source. */
async function inspectMembers(
  runStep: RunMemberStep,
  request: AdoptionRequest,
  id: string,
): Promise<InspectedMember[]> {
  const { from, given, password, patroniService: service, attempt = null } = request;
  if (from !== null) {
    const hosts = [await request.address(), ...from.standbys];
    if (new Set(hosts).size < hosts.length) {
      throw new Error("A machine is named twice: --standbys names only the others");
    }
    const report = await runStep(null, "survey", {
      kind: "remote",
      connection: from.connection,
      given,
      password,
      attempt,
    });
    return hosts.map((host, index) => {
      const source = { ...report.source, slot: `${slotPrefix(id)}${index + 1}` };
      return { ...report, source, name: `node${index + 1}`, host, id: index + 1 };
    });
  }

  const local = await runStep(null, "survey", { kind: "here", service, given, password });
  if (local.source.kind === "local") return [{ ...local, host: await request.address(), id: 1 }];

  // The local Patroni has listed the members. Each inspects its own PostgreSQL.
  return await fromAllMembers(local.members.map(async (member, index) => {
    const report = await runStep(member, "survey", { kind: "here", service, given, password: null });
    if (report.name === member.name && report.source.kind === "patroni") return { ...report, ...member, id: index + 1 };
    throw new Error(
      `${member.name}: ${member.host} leads to ${report.name}, and each member needs a machine of its own, with Patroni`,
    );
  }));
}

/** Lists the standbys whose pg_hba rules differ from the primary's, which will replace them. */
function standbyRuleDifferences(
  primary: InspectedMember,
  members: readonly InspectedMember[],
  { given }: AdoptionRequest,
): Difference[] {
  const rulesOf = ({ server }: InspectedMember): string =>
    Object.values(carryRules(server, given).settings).join(" | ");
  const others = members.filter((member) => !overridesHba(given) && rulesOf(member) !== rulesOf(primary));
  return others.map(({ name }) => ({
    name: `hba.${name}`,
    before: `the rules of ${name}`,
    after: `those of ${primary.name}`,
    risk: "other clients may log in there",
  }));
}

/** Returns Patroni's primary. For any other source, the primary is this machine, which is node 1. */
function findPrimary(members: readonly InspectedMember[]): InspectedMember {
  const [primary, second] = members.filter(({ source, server, id }) =>
    source.kind === "patroni" ? server.isPrimary : id === 1
  );
  if (!primary || second) throw new Error("The cluster must have exactly one primary: see patronictl list");
  return primary;
}

/**
 * Runs every check that is possible while the source is running. Changes nothing.
 *
 * @throws {Error} If the source cannot be inspected. Any other problem is returned among the draft's obstacles.
 */
export async function draftAdoption(runStep: RunMemberStep, request: AdoptionRequest): Promise<AdoptionDraft> {
  const { given, accepted, password, attempt } = request;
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
  const { server, source: { kind } } = primary;
  const config = await configOfSettings(nodeConfigOf(primary, primary, members, request).settings);

  // Check each machine against its future settings. A null destination is this machine.
  const destinationOf = (member: AdoptionMember): AdoptionMember | null =>
    kind !== "patroni" && member.name === primary.name ? null : member;
  const machines = await fromAllMembers(nodes.map(async ({ member, source, server, config: { settings } }) => {
    const machine = await runStep(destinationOf(member), "check", {
      settings,
      source,
      server,
      password: kind === "remote" ? password : null,
      isPrepared: attempt !== undefined,
    });
    return { ...machine, problems: machine.problems.map((problem) => `${member.name}: ${problem}`) };
  }));

  const [machine = { addresses: [], hasPublicSocket: false }] = machines;
  const differences = [
    ...listDifferences({ source: kind, server, config, machine, overrides: given }),
    ...standbyRuleDifferences(primary, members, request),
  ];
  const unaccepted = differences.filter(({ name, risk }) => risk !== null && !accepted.includes(name));
  const obstacles = [
    ...listBlockers(primary, members, request),
    ...machines.flatMap(({ problems }) => problems),
    ...unaccepted.map(({ name, risk }) => `${name} changes: ${risk}. If that is right, give --accept ${name}`),
  ];

  // The connectivity test listens on the Raft port, so it runs only once every machine has passed its checks.
  if (standbys.length > 0 && machines.every(({ problems }) => problems.length === 0)) {
    const probes = nodes.map(({ member, config: { settings } }) =>
      runStep(destinationOf(member), "meet", { id, settings })
    );
    await fromAllMembers(probes).catch((error) => obstacles.push(...messageOf(error).split("\n")));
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
    given,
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
  return { plan, nodes, differences, ports, unroutable, obstacles };
}

/** Describes a draft, without its obstacles. */
export function formatDraft({ plan, nodes, differences, ports, unroutable }: AdoptionDraft): string[] {
  const lines = ["Members:"];
  for (const [index, { member, config: { settings } }] of nodes.entries()) {
    const role = index === 0 ? "primary" : "standby";
    const data = plan.source === "remote" ? "copies the source" : `keeps ${settings["postgresql.data_dir"]}`;
    lines.push(`  node ${settings["node.id"]}: ${member.name} (${member.host}), ${role}, ${data}`);
  }

  lines.push("Different afterwards:");
  for (const { name, before, after } of differences) {
    lines.push(`  ${name}: ${before || "(none)"} -> ${after || "(none)"}`);
  }

  lines.push(`Ports that will be open: ${ports.join(", ")}`);
  for (const { name, commands } of unroutable) {
    lines.push(
      `The routers will reject the clients of pg_hba ${name}. To admit them after the adoption:`,
      `  ${commands.join(" && ") || "see docs/guides/router.md"}`,
    );
  }

  const notes = new Set(nodes.flatMap(({ config }) => config.notes));
  if (notes.size > 0) lines.push("Not carried over:");
  for (const note of notes) lines.push(`  ${note}`);
  return lines;
}
