import { currentPrimary } from "../../pg/cluster/mod.ts";
import type { AgentReport } from "../../pg/policy/mod.ts";
import type { NodeContext } from "./context.ts";

/** A member's name. */
export function nameOfMember({ machine }: NodeContext, id: number): string {
  return machine.members().get(id)?.name ?? `node${id}`;
}

/** A member's last report; null if its agent does not answer. */
export function liveReportOf(
  context: NodeContext,
  id: number,
): AgentReport | null {
  const seen = context.ha()?.reports.observations().get(id);
  return seen && (seen.agent === "alive" || id === context.id)
    ? seen.report
    : null;
}

/** The primary that a script may send clients to, or null. Without a Raft leader, this node may have missed a failover. */
export function openPrimaryOf(context: NodeContext): number | null {
  const state = context.machine.cluster();
  const id = currentPrimary(state)?.id;
  if (id === undefined || state.phase.kind !== "open") return null;
  const isOpen = liveReportOf(context, id)?.primary?.open;
  return isOpen && context.raft.leadership().leaderId !== 0 ? id : null;
}

/** A time in whole seconds since 1970. */
export function unixSeconds(atMs: number = Date.now()): number {
  return Math.floor(atMs / 1000);
}
