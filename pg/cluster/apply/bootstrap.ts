/**
 * Applies the commands that give a cluster its first database (R34). The leader appoints a node, which creates or
 * adopts a database and announces it. That node is granted epoch 1.
 *
 * @module
 */
import type { AppointCommand, BootstrapDatabaseCommand } from "../commands.ts";
import type { Grant } from "../epoch.ts";
import { siteOf, withActiveSite } from "../failure_domains.ts";
import type { DataDirId } from "../identifiers.ts";
import { nameOf } from "../names.ts";
import { requiredStandbyCount } from "../rules.ts";
import { beginRecord, type ClusterState, type Transition } from "../state.ts";
import { addConfig } from "./config.ts";
import { startEpoch } from "./grant.ts";

/** Appoints the bootstrap node, the member that creates the database. */
export function appointBootstrapNode(state: ClusterState, command: AppointCommand): Transition {
  const { phase } = state;
  const attempts = phase.kind === "bootstrapping" ? phase.attempt : 0;
  if (phase.kind !== "unformed" && phase.kind !== "bootstrapping") return "There is a database already";
  if (attempts !== command.after) return "Another bootstrap node was appointed";
  if (!state.members.has(command.bootstrapNode)) return "The bootstrap node is no member";
  const { bootstrapNode } = command;
  return { ...state, phase: { kind: "bootstrapping", bootstrapNode, attempt: attempts + 1 } };
}

/** Accepts the bootstrap node's database. Only one initdb counts, even if other members have run one too (R34). */
export function applyBootstrap(state: ClusterState, command: BootstrapDatabaseCommand): Transition {
  const { phase } = state;
  const { bootstrapNode, incarnation, atMs } = command;
  if (phase.kind !== "bootstrapping" || phase.bootstrapNode !== bootstrapNode || phase.attempt !== command.attempt) {
    return "Another bootstrap node was appointed";
  }

  const member = state.members.get(bootstrapNode);
  if (!member) return "The bootstrap node is no member";
  const winner: DataDirId = { id: bootstrapNode, incarnation };
  // All members registered before the first opening count, so no commit is ever on one disk only.
  const members = new Map([...state.members].map(([id, other]) => [id, { ...other, counted: true }]));
  members.set(bootstrapNode, { ...member, incarnation, counted: true });
  const { parameters, cluster, hba, timeline } = command;
  const next: ClusterState = {
    ...addConfig(state, {
      parameters,
      hba,
      cluster: { synchronousMode: state.mode, ...cluster },
      author: nameOf(state, bootstrapNode),
      comment: command.comment ?? "What its configuration file said at the bootstrap",
      atMs,
    }),
    members,
    systemId: command.systemId,
    bootstrappedAtMs: atMs,
  };

  const grant: Grant = { epoch: 1, winner, timeline, parent: 0, startLsn: 0, promoted: false, proof: "none" };
  // No standby has been cloned yet, so the first sync rule names none.
  const required = requiredStandbyCount(withActiveSite(next, siteOf(member)));
  const granted = startEpoch(next, grant, { standbys: [], required });
  return beginRecord(granted, {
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
