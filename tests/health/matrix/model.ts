/**
 * Derives what must happen from the blocked link, by the rules in docs/internals/rules.md and the router's guide. It
 * imports nothing of the product, and is never changed to fit a run.
 *
 * @module
 */
import { blocks, type Fault, type NodeRole, NODES, type Role, ROLES, VOTERS } from "./cases.ts";

export interface RouterExpectation {
  /**
   * `commits`: it has a path to the resulting primary and to a confirmation. `fails`: it lacks one of them. `either`:
   * that depends on whether its established connections to the API suffice.
   */
  readonly outcome: "commits" | "fails" | "either";
  /** Whether the cluster still hears from it; null if that too depends on established connections. */
  readonly isInContact: boolean | null;
  /** Whether its read-only port has to avoid a standby or a replica. */
  readonly avoidsStandby: boolean;
}

export interface Expectation {
  /**
   * `stays`: there is no failover. `changes`: there is exactly one, to either standby. `lost`: the primary is replaced,
   * but no successor can accept connections while the fault lasts, so any voter may be the primary afterwards.
   */
  readonly primary: "stays" | "changes" | "lost";
  readonly routers: Readonly<Record<Role, RouterExpectation>>;
}

/** A node receives Raft's messages and the agents' reports on a lasting connection that it has opened to the sender. */
function hears(fault: Fault, listener: NodeRole, sender: NodeRole): boolean {
  return fault.drops === "new" || !blocks(fault, listener, sender, "raft");
}

function hearEachOther(fault: Fault, a: NodeRole, b: NodeRole): boolean {
  return hears(fault, a, b) && hears(fault, b, a);
}

/** With three voters, one follower makes a quorum. */
function canLead(fault: Fault, voter: NodeRole): boolean {
  return VOTERS.some((other) => other !== voter && hearEachOther(fault, voter, other));
}

/** The voters that may be the Raft leader once the cluster has settled. */
function possibleLeaders(fault: Fault): NodeRole[] {
  const electable = VOTERS.filter((voter) => canLead(fault, voter));
  if (!electable.includes(fault.leader)) return electable;
  // Pre-votes keep a node that does not hear the leader from deposing it.
  if (hears(fault, fault.leader, "primary")) return [fault.leader];

  // A leader that is cut off from the primary hands over to a standby that is not (R7).
  const betterConnected = electable.filter((voter) => voter !== "primary" && hears(fault, voter, "primary"));
  return betterConnected.length > 0 ? betterConnected : [fault.leader];
}

/** Whether a standby could stream from this voter, so that its commits are acknowledged (R6, R20). */
function canReplicateAnew(fault: Fault, primary: NodeRole): boolean {
  return VOTERS.some((standby) => standby !== primary && !blocks(fault, standby, primary, "postgres"));
}

function fateOfPrimary(fault: Fault): Expectation["primary"] {
  const leaders = possibleLeaders(fault);
  // Only a leader starts a failover (R10).
  if (leaders.length === 0) return "stays";

  // Its agent is absent, although WAL still arrives (R7 c).
  const isAgentAbsent = leaders.every((leader) => !hears(fault, leader, "primary"));
  // Fewer than k standbys reach it (R40). Failing new connections alone start no failover (R51).
  const isUnreplicated = fault.drops === "all" && !canReplicateAnew(fault, "primary");
  if (!isAgentAbsent && !isUnreplicated) return "stays";

  // A read replica never wins (R52).
  return VOTERS.some((voter) => voter !== "primary" && canReplicateAnew(fault, voter)) ? "changes" : "lost";
}

/** A node confirms the primary with a read-index, which is a request to the leader and its response. */
function canConfirm(fault: Fault, node: NodeRole): boolean {
  const leaders = possibleLeaders(fault);
  return leaders.length > 0 && leaders.every((leader) => hearEachOther(fault, node, leader));
}

function expectationOfRouter(fault: Fault, role: Role, fate: Expectation["primary"]): RouterExpectation {
  const primaries = { stays: ["primary"], changes: ["standby", "other-standby"], lost: [] } as const;
  const candidates: readonly NodeRole[] = primaries[fate];
  // Each session needs a new connection, so established ones do not help.
  const reaches = (node: NodeRole): boolean => !blocks(fault, role, node, "postgres");
  const reachesPrimary = candidates.length > 0 && candidates.every(reaches);
  const avoidsStandby = reachesPrimary && fate === "stays" && !NODES.every(reaches);

  if (role !== "application") {
    const isInContact = VOTERS.some((voter) => voter !== role && hears(fault, voter, role));
    return { outcome: reachesPrimary && canConfirm(fault, role) ? "commits" : "fails", isInContact, avoidsStandby };
  }

  // A standalone router polls every node, and takes a confirmation from any that can give one.
  const apis = NODES.filter((node) => !blocks(fault, role, node, "api"));
  if (apis.length === 0 && fault.drops === "new") return { outcome: "either", isInContact: null, avoidsStandby };
  const isConfirmed = apis.some((node) => canConfirm(fault, node));
  return { outcome: reachesPrimary && isConfirmed ? "commits" : "fails", isInContact: apis.length > 0, avoidsStandby };
}

export function expectationOf(fault: Fault): Expectation {
  const primary = fateOfPrimary(fault);
  const routers = Object.fromEntries(ROLES.map((role) => [role, expectationOfRouter(fault, role, primary)]));
  return { primary, routers: routers as Expectation["routers"] };
}

/** As in `primary stays; failing, and not Healthy: standby`. The routers that it does not name must commit. */
export function describeExpectation({ primary, routers }: Expectation): string {
  const groups: Record<string, (router: RouterExpectation) => boolean> = {
    "failing, and not Healthy": ({ outcome, isInContact }) => outcome === "fails" && isInContact === true,
    "failing, out of contact": ({ outcome, isInContact }) => outcome === "fails" && !isInContact,
    "committing or failing": ({ outcome }) => outcome === "either",
    "avoiding a standby": ({ avoidsStandby }) => avoidsStandby,
  };
  const parts = Object.entries(groups).flatMap(([label, belongs]) => {
    const roles = ROLES.filter((role) => belongs(routers[role]));
    return roles.length > 0 ? [`${label}: ${roles.join(", ")}`] : [];
  });
  return [`primary ${primary}`, ...parts].join("; ");
}
