import { currentPrimary } from "../../pg/cluster/mod.ts";
import type { Route } from "../http/mod.ts";
import { postgresStatus } from "../postgres/mod.ts";
import { ROLE_RESPONSE } from "../schemas/mod.ts";
import type { NodeContext } from "./context.ts";
import { jsonAnswers, respondWith } from "./define_route.ts";

/** The unauthenticated role checks for load balancers. The HTTP status is the result. */
export function roleRoutes(context: NodeContext): Route[] {
  const role = (
    path: string,
    summary: string,
    holds: (context: NodeContext) => boolean,
  ): Route => ({
    method: "GET",
    path,
    access: "open",
    summary,
    answers: jsonAnswers(ROLE_RESPONSE, [200, 503]),
    handle: () => {
      const isSo = holds(context);
      return respondWith(ROLE_RESPONSE, { ok: isSo }, isSo ? 200 : 503);
    },
  });
  return [
    ...["/primary", "/master", "/leader", "/read-write"].map((path) =>
      role(path, "Whether this node's PostgreSQL is the primary", isPrimary)
    ),
    role(
      "/replica",
      "Whether this node is a readable standby",
      isReplica,
    ),
    role(
      "/read-only",
      "Whether clients may read from this node",
      (context) => isPrimary(context) || isReplica(context),
    ),
  ];
}

/** A node without a Raft leader may have lost the majority, and another node may become the primary. */
function isPrimary({ id, ha, machine, raft }: NodeContext): boolean {
  const own = ha();
  if (own === null || raft.leadership().leaderId === 0) return false;
  const { phase } = machine.cluster();
  return phase.kind === "open" &&
    currentPrimary(machine.cluster())?.id === id &&
    postgresStatus(own, id).open;
}

function isReplica({ id, ha, machine }: NodeContext): boolean {
  const own = ha();
  const member = machine.cluster().members.get(id);
  if (own === null || !member || member.maintenance) return false;
  const report = own.reports.report(id);
  return !member.tags.noloadbalance && report?.state === "streaming" &&
    report.loginsRefused === undefined;
}
