import { needsEveryMember } from "./member_tasks.ts";
import { present, sendSignal } from "../../base/mod.ts";
import {
  currentPrimary,
  type Epoch,
  type MemberId,
  newestRule,
} from "../../pg/cluster/mod.ts";
import type { Instance } from "../../pg/instance/mod.ts";
import { whyNotSettled } from "../../pg/policy/mod.ts";
import { Problem } from "../request/mod.ts";
import type { HighAvailability } from "./ha.ts";
import { checkSwitchover } from "./operator_requests.ts";

const COMMIT_TIMEOUT_MS = 3000;
/** A standby must replay this before it can take over. */
const MAX_REPLAY_LAG_BYTES = 64 << 20;

/** Throws unless a crash of the primary would lose no commit, and a standby would take over soon. */
export function checkDrill(
  ha: HighAvailability,
): { readonly id: MemberId; readonly epoch: Epoch } {
  const why = whyUnsafe(ha);
  if (why !== null) {
    throw new Problem("conflict", `A drill is not safe now. ${why}`);
  }
  const epoch = checkSwitchover(ha, null);
  return { id: present(currentPrimary(ha.state()), "the primary").id, epoch };
}

function whyUnsafe(ha: HighAvailability): string | null {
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
  ha: HighAvailability,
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
