/**
 * Applies the commands that give a cluster its first database (R34). The leader appoints a node, which creates or
 * adopts a database and announces it. That node becomes the primary of epoch 1.
 *
 * @module
 */
import type { AppointCommand, BootstrapDatabaseCommand } from "../commands.ts";
import type { Grant } from "../epoch.ts";
import { siteOf, withActiveSite } from "../failure_domains.ts";
import type { DataDirId } from "../identifiers.ts";
import { nameOf } from "../names.ts";
import { asOrdinaryMember } from "../permissions.ts";
import { requiredStandbyCount } from "../rules.ts";
import { beginRecord, type ClusterState, type Transition } from "../state.ts";
import { addConfig } from "./config.ts";
import { startEpoch } from "./grant.ts";

/** Appoints the bootstrap node, the member that creates the database. */
export function appointBootstrapNode(state: ClusterState, command: AppointCommand): Transition {
  const { phase } = state;
  if (phase.kind !== "unformed" && phase.kind !== "bootstrapping") return "The database already exists";
  // Appointments are numbered, so that only one of two concurrent ones succeeds.
  const attempts = phase.kind === "bootstrapping" ? phase.attempt : 0;
  if (attempts !== command.after) return "Another bootstrap node was selected";
  if (!state.members.has(command.bootstrapNode)) return "The bootstrap node is not a cluster member";
  const { bootstrapNode } = command;
  return { ...state, phase: { kind: "bootstrapping", bootstrapNode, attempt: attempts + 1 } };
}

/** Accepts the bootstrap node's database. Only one initdb counts, even if other members have run one too (R34). */
export function applyBootstrap(state: ClusterState, command: BootstrapDatabaseCommand): Transition {
  const { phase } = state;
  const { bootstrapNode, incarnation, atMs } = command;
  const isCurrentAppointment = phase.kind === "bootstrapping" && phase.bootstrapNode === bootstrapNode &&
    phase.attempt === command.attempt;
  if (!isCurrentAppointment) return "Another bootstrap node was selected";

  const member = state.members.get(bootstrapNode);
  if (!member) return "The bootstrap node is not a cluster member";
  const winner: DataDirId = { id: bootstrapNode, incarnation };
  // All initial members count for the quorum before they have data, so that even the first commit waits for standbys.
  const members = new Map([...state.members].map(([id, other]) => [id, { ...other, counted: true }]));
  // A backup may be restored on a former read replica, with its configuration file.
  members.set(bootstrapNode, { ...asOrdinaryMember(member), incarnation, counted: true });
  const { parameters, cluster, hba, timeline } = command;
  const configured = addConfig(state, {
    parameters,
    hba,
    cluster: { synchronousMode: state.mode, ...cluster },
    author: nameOf(state, bootstrapNode),
    comment: "Initial configuration",
    tuned: command.tuned ?? [],
    atMs,
  });
  const next: ClusterState = { ...configured, members, systemId: command.systemId, bootstrappedAtMs: atMs };

  const grant: Grant = { epoch: 1, winner, timeline, parent: 0, startLsn: 0, promoted: false, proof: "none" };
  // No standby has been cloned yet, so the list of synchronous standbys is empty. Only the members in the primary's
  // site determine how many are required.
  const required = requiredStandbyCount(withActiveSite(next, siteOf(member)));
  const granted = startEpoch(next, grant, { standbys: [], required });
  return recordBootstrap(granted, command);
}

/** Adds the first history record. Unlike in a failover, the new primary is known from the start. */
function recordBootstrap(state: ClusterState, command: BootstrapDatabaseCommand): ClusterState {
  const { bootstrapNode, timeline, atMs } = command;
  return beginRecord(state, {
    epoch: 1,
    kind: "bootstrap",
    reason: "bootstrap",
    detail: { kind: "no_database" },
    from: 0,
    lostAtMs: atMs,
    detectedAtMs: atMs,
  }, {
    to: bootstrapNode,
    timeline,
    grantedAtMs: atMs,
    why: { kind: command.isAdopted ? "adopted" : "created" },
  });
}
