import {
  type NodeContext,
  notReadyReason,
  postgresNotReadyReason,
} from "../api/mod.ts";

function describePostgres(context: NodeContext): string {
  if (context.kind === "witness") return "Witness";
  const report = context.ha()?.reports.report(context.id);
  return postgresNotReadyReason(report ?? "not started") ??
    (report?.primary ? "Primary, open" : "Standby, streaming");
}

/** The line of `systemctl status`. Every local user can read it, so it gives only the reasons that `/readyz` gives. */
export function serviceStatus(context: NodeContext): string {
  const reason = notReadyReason(context);
  if (reason !== null) return reason;
  const { leaderId } = context.raft.leadership();
  return `${describePostgres(context)}; the Raft leader is node ${leaderId}`;
}
