/**
 * Chooses the one reason that the API shows for a database node that is out of service or at risk.
 *
 * @module
 */
import { quoteIdentifier, quoteShellWord } from "../../../base/mod.ts";
import type { ClusterState } from "../../../pg/cluster/mod.ts";
import { type AgentReport, whyUnconfirmed } from "../../../pg/policy/mod.ts";
import { whyUnreachable } from "../availability/fault_tolerance.ts";
import type { Ha } from "../ha.ts";
import { describeTrouble, troubleCodeOf } from "../messages/trouble.ts";
import { AGENT_UNREACHABLE_TEXT, type MemberPostgresJson } from "../schemas.ts";

const STALLED_TEXT =
  "The standby is not confirming WAL to the primary: its WAL receiver, its disk or the network is stalled";

interface MemberTrouble {
  readonly code: NonNullable<MemberPostgresJson["trouble_code"]>;
  readonly text: string;
}

/**
 * Returns what is wrong with a node, or what it is waiting for; null if there is nothing. The first match wins:
 *
 * 1. Its agent is unreachable, so its last report cannot be trusted.
 * 2. Its agent reports a fault or a wait.
 * 3. Other nodes observe a fault.
 * 4. It works, but a failover would lose rows of a subscription.
 */
export function troubleOf(ha: Ha, id: number): MemberTrouble | null {
  const observations = ha.reports.observations();
  const observation = observations.get(id);
  if (observation?.agent !== "alive") {
    // The node that answers this request cannot be unreachable. Its agent has no current report.
    if (id === ha.node.id) {
      return { code: "fault", text: "pgraft has no current status for this node and is waiting for a quorum" };
    }
    return { code: "unreachable", text: AGENT_UNREACHABLE_TEXT };
  }

  const { report } = observation;
  if (report?.trouble) return { code: troubleCodeOf(report), text: describeTrouble(ha.state(), id, report.trouble) };

  // The node's own agent sees no fault, but the other nodes may.
  if (whyUnconfirmed(observations, id) === "stalled") return { code: "fault", text: STALLED_TEXT };
  const unreachable = whyUnreachable({ observations, nameOf: ha.node.nameOf }, id);
  if (unreachable !== null) return { code: "fault", text: unreachable };

  const unsafeSubscriptions = subscriptionTrouble(ha.state(), report);
  return unsafeSubscriptions === null ? null : { code: "fault", text: unsafeSubscriptions };
}

/**
 * Names the subscriptions that could lose rows in a failover, and the command that fixes them; null for none.
 *
 * A subscription has its own `synchronous_commit`, which is off by default. It then confirms rows to its publisher
 * that only the primary has (T40 in docs/internals/rules.md).
 */
function subscriptionTrouble({ members }: ClusterState, report: AgentReport | null): string | null {
  const canFailOver = members.size >= 2;
  if (!canFailOver) return null;

  const unsafe = report?.unsafeSubscriptions ?? [];
  // A command connects to one database, so the others are reported once the first is fixed.
  const database = unsafe[0]?.database;
  if (database === undefined) return null;

  const names = unsafe.filter((subscription) => subscription.database === database).map(({ name }) =>
    quoteIdentifier(name)
  );
  const sql = names.map((name) => `alter subscription ${name} set (synchronous_commit = on)`).join("; ");
  return `The subscription ${names.join(", ")} confirms rows to its publisher before a standby has them, ` +
    "so a failover would lose rows without an error. " +
    `Run on this node: pgraft ctl sql query -d ${quoteShellWord(database)} ${quoteShellWord(sql)}`;
}
