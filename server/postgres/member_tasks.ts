import { whyNotSettled } from "../../pg/policy/mod.ts";
import {
  type ClusterState,
  currentPrimary,
  type DataMember,
  type MemberId,
  newestRule,
  type TaskKind,
} from "../../pg/cluster/mod.ts";
import { Problem } from "../request/mod.ts";
import type { HighAvailability } from "./ha.ts";
import { checkSwitchover, switchOver } from "./operator_requests.ts";
import { proposeRequest } from "./propose_request.ts";

/** An operator's request for a task on a member. */
export interface MemberTaskRequest {
  readonly id: MemberId;
  readonly kind: TaskKind;
  /** Whether to restart a primary without a switchover, which interrupts service. */
  readonly inPlace: boolean;
}

/**
 * Assigns a task to a member's agent. A primary switches over before a restart, so that clients do not wait for it.
 *
 * @returns The task's number, which identifies its outcome in the member's description.
 * @throws {Problem} When the member can't do it.
 */
export async function requestMemberTask(
  ha: HighAvailability,
  { id, kind, inPlace }: MemberTaskRequest,
): Promise<number> {
  await ha.confirm();
  memberOf(ha.state(), id);
  // With a second member down, commits could wait.
  const stopped = ha.state().members.values().find((one) =>
    one.stopped && (one.id === id || kind === "restart" || kind === "reinit")
  );
  if (stopped) {
    throw new Problem(
      "conflict",
      `An operator has stopped node ${stopped.id}; run pgraft ctl start ${stopped.id} first`,
    );
  }
  requireLiveAgent(ha, id);
  if (isPrimary(ha.state(), id)) {
    await switchOverIfNeeded(ha, id, kind, inPlace);
  }
  await proposeRequest(ha, {
    type: "order",
    id,
    kind,
    inPlace,
    atMs: Date.now(),
  });
  return memberOf(ha.state(), id).order?.number ?? 0;
}

async function switchOverIfNeeded(
  ha: HighAvailability,
  id: MemberId,
  kind: TaskKind,
  inPlace: boolean,
): Promise<void> {
  if (kind === "reinit") {
    throw new Problem(
      "conflict",
      `Node ${id} is the primary, whose data is what others copy; switch over first`,
    );
  }
  if (kind === "restart" && !inPlace) await switchOver(ha, null);
}

/** Turns a member's maintenance mode on or off. A primary switches over first. */
export async function setMaintenance(
  ha: HighAvailability,
  id: MemberId,
  maintenance: boolean,
): Promise<void> {
  await ha.confirm();
  memberOf(ha.state(), id);
  if (maintenance && isPrimary(ha.state(), id)) await switchOver(ha, null);
  await proposeRequest(ha, { type: "maintenance", id, maintenance });
}

/** Whether commits would wait if any one member were gone. */
export function needsEveryMember(state: ClusterState): boolean {
  const { standbys = [], required = 0 } = newestRule(state) ?? {};
  const goesOnAlone = state.mode === "quorum" && state.members.size === 2 &&
    !state.paused;
  return state.mode !== "off" && !goesOnAlone && standbys.length <= required;
}

/** Throws unless the cluster takes writes without a member's PostgreSQL. */
export function checkMemberStop(ha: HighAvailability, id: MemberId): void {
  const state = ha.state();
  memberOf(state, id);
  requireLiveAgent(ha, id);
  const why = needsEveryMember(state)
    ? "Commits would wait for it"
    : whyNotSettled(state, ha.reports.observations(), id);
  if (why !== null) {
    throw new Problem("conflict", `Node ${id} can't be stopped now. ${why}`);
  }
  if (isPrimary(state, id)) checkSwitchover(ha, null);
}

/** Puts a member into maintenance, and keeps its PostgreSQL stopped until that ends. A primary switches over first. */
export async function stopMember(
  ha: HighAvailability,
  id: MemberId,
): Promise<void> {
  await ha.confirm();
  checkMemberStop(ha, id);
  if (isPrimary(ha.state(), id)) await switchOver(ha, null, id);
  await proposeRequest(ha, {
    type: "maintenance",
    id,
    maintenance: true,
    stopped: true,
  });
}

function memberOf({ members }: ClusterState, id: MemberId): DataMember {
  const member = members.get(id);
  if (member) return member;
  throw new Problem("not_found", `Node ${id} is no data member`);
}

function isPrimary(state: ClusterState, id: MemberId): boolean {
  return currentPrimary(state)?.id === id;
}

/** An agent that is down would run the task at some unexpected later time. */
function requireLiveAgent(ha: HighAvailability, id: MemberId): void {
  if (!ha.reports.isLost(id)) return;
  throw new Problem(
    "conflict",
    `The agent of node ${id} does not answer; start it first`,
  );
}
