import { present, sendSignal } from "../../base/mod.ts";
import {
  type ClusterState,
  currentPrimary,
  type DataMember,
  type Epoch,
  type MemberId,
  newestRule,
  type TaskKind,
} from "../../pg/cluster/mod.ts";
import type { Instance } from "../../pg/instance/mod.ts";
import { whyNotSettled } from "../../pg/policy/mod.ts";
import { Problem } from "../platform/http/problem.ts";
import type { Ha } from "./ha.ts";
import {
  checkSwitchover,
  proposeRequest,
  switchOver,
} from "./operator_requests.ts";

const COMMIT_TIMEOUT_MS = 3000;
/** A standby must replay this before it can take over. */
const MAX_REPLAY_LAG_BYTES = 64 << 20;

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
  ha: Ha,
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
  ha: Ha,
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
  ha: Ha,
  id: MemberId,
  maintenance: boolean,
): Promise<void> {
  await ha.confirm();
  memberOf(ha.state(), id);
  if (maintenance && isPrimary(ha.state(), id)) await switchOver(ha, null);
  await proposeRequest(ha, { type: "maintenance", id, maintenance });
}

/** Whether commits would wait if any one member were gone. */
function needsEveryMember(state: ClusterState): boolean {
  const { standbys = [], required = 0 } = newestRule(state) ?? {};
  const goesOnAlone = state.mode === "quorum" && state.members.size === 2 &&
    !state.paused;
  return state.mode !== "off" && !goesOnAlone && standbys.length <= required;
}

/** Throws unless the cluster takes writes without a member's PostgreSQL. */
export function checkMemberStop(ha: Ha, id: MemberId): void {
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
  ha: Ha,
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
function requireLiveAgent(ha: Ha, id: MemberId): void {
  if (!ha.reports.isLost(id)) return;
  throw new Problem(
    "conflict",
    `The agent of node ${id} does not answer; start it first`,
  );
}

/** Throws unless a crash of the primary would lose no commit, and a standby would take over soon. */
export function checkDrill(
  ha: Ha,
): { readonly id: MemberId; readonly epoch: Epoch } {
  const why = whyUnsafe(ha);
  if (why !== null) {
    throw new Problem("conflict", `A drill is not safe now. ${why}`);
  }
  const epoch = checkSwitchover(ha, null);
  return { id: present(currentPrimary(ha.state()), "the primary").id, epoch };
}

function whyUnsafe(ha: Ha): string | null {
  const state = ha.state();
  if (state.paused) return "Failover is paused";
  if (state.mode === "off" || !newestRule(state)?.required) {
    return "Commits wait for no standby, so a crash could lose some";
  }
  if (needsEveryMember(state)) {
    return "Commits would wait until the crashed node is back";
  }
  for (const id of state.members.keys()) {
    const report = ha.reports.report(id);
    if (report?.config.fault) return `Node ${id} has refused its settings`;
    const isSlow = report?.role === "standby" &&
      (report.position?.lsn ?? 0) - report.replayLsn > MAX_REPLAY_LAG_BYTES;
    if (isSlow) return `Node ${id} has much WAL left to replay`;
  }
  return whyNotSettled(state, ha.reports.observations(), null);
}

/**
 * Crashes the local primary without telling the agent, so that the detection is rehearsed too.
 *
 * @returns The position of a commit that the standbys confirmed just before.
 */
export async function crashForDrill(
  ha: Ha,
  instance: Instance,
  epoch: Epoch,
): Promise<string> {
  await ha.confirm();
  const [row] = await instance.query<{ lsn: string }>(
    "select pg_catalog.pg_current_wal_insert_lsn()::pg_catalog.text as lsn",
  );
  await instance.barrier({ timeoutMs: COMMIT_TIMEOUT_MS });
  const postmaster = await instance.postmaster();
  if (checkDrill(ha).epoch !== epoch || !postmaster || !row) {
    throw new Problem(
      "conflict",
      "The primary has changed meanwhile; nothing was done",
    );
  }
  sendSignal(postmaster.pid, "SIGQUIT");
  return row.lsn;
}
