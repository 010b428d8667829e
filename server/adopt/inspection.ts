/**
 * The first phase of a dry run: finds the future members, assigns their node IDs, and collects their reports on the
 * source.
 *
 * The source is what `pgraft adopt` takes over: a remote server, a single server on this machine, or a Patroni cluster.
 *
 * @module
 */
import { slotPrefix } from "./messages.ts";
import type { AdoptionRequest, InspectedMember } from "./request.ts";
import { fromAllMembers, type RunMemberStep } from "./transport.ts";

/** Returns the future members in the order of their node IDs. Throws if the source cannot be inspected. */
export async function inspectMembers(
  runStep: RunMemberStep,
  request: AdoptionRequest,
  attemptId: string,
): Promise<InspectedMember[]> {
  const { from, overrides, password } = request;
  const service = request.patroniService;
  if (from !== null) return await inspectRemoteSource(runStep, request, from, attemptId);

  // A null member is this machine. Its report tells whether Patroni runs the server.
  const local = await runStep(null, "inspectSource", { kind: "here", service, overrides, password });
  if (local.source.kind === "local") return [{ ...local, host: await request.address(), id: 1 }];

  // The local Patroni has listed the members. Each inspects its own PostgreSQL, with the password in patroni.yml.
  return await fromAllMembers(local.members.map(async (member, index) => {
    const report = await runStep(member, "inspectSource", { kind: "here", service, overrides, password: null });
    const reachedMember = report.name === member.name && report.source.kind === "patroni";
    if (reachedMember) return { ...report, ...member, id: index + 1 };
    throw new Error(
      `${member.name}: host ${member.host} identifies itself as ${report.name}. ` +
        "Each node must run Patroni on a separate host",
    );
  }));
}

/** Inspects a remote source once, from this machine. All members share that report, but each gets its own slot. */
async function inspectRemoteSource(
  runStep: RunMemberStep,
  request: AdoptionRequest,
  from: NonNullable<AdoptionRequest["from"]>,
  attemptId: string,
): Promise<InspectedMember[]> {
  const { overrides, password, attempt = null } = request;
  const hosts = [await request.address(), ...from.standbys];
  if (new Set(hosts).size < hosts.length) {
    throw new Error("A host is listed twice. List each standby once in --standbys, and omit this host");
  }
  const report = await runStep(null, "inspectSource", {
    kind: "remote",
    connection: from.connection,
    overrides,
    password,
    attempt,
  });
  return hosts.map((host, index) => {
    const id = index + 1;
    const source = { ...report.source, slot: `${slotPrefix(attemptId)}${id}` };
    return { ...report, source, name: `node${id}`, host, id };
  });
}

/** Returns Patroni's primary. For any other source, the primary is this machine, which is node 1. */
export function findPrimary(members: readonly InspectedMember[]): InspectedMember {
  const [primary, second] = members.filter(({ source, server, id }) =>
    source.kind === "patroni" ? server.isPrimary : id === 1
  );
  if (!primary || second) throw new Error("The Patroni cluster must have exactly one primary. Check patronictl list");
  return primary;
}
