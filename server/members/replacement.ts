/**
 * Guards the replacement of a member by a node with the same ID and an empty directory (R34 in
 * docs/internals/rules.md). The cluster gives up the member's data with that step, so it must not be needed any more.
 *
 * @module
 */
import { pollUntil } from "../../base/mod.ts";
import { currentPrimary } from "../../pg/cluster/mod.ts";
import type { MemberStatus } from "../../raft/mod.ts";
import { whyIrreplaceable } from "../ha/checks/settled.ts";
import type { Ha } from "../ha/ha.ts";
import { Problem } from "../platform/http/problem.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { MEMBER_TABLE } from "../platform/state/member_table.ts";
import { USED_JOIN_TOKENS } from "./credentials/join_token_state.ts";
import { CLUSTER_SECRET, recordDeparture } from "./credentials/secret_state.ts";

/** How long a replacement waits for the primary's next report. One is due twice a second. */
const NEXT_REPORT = { timeoutMs: 3000, everyMs: 20 };

/** Returns why a member cannot be replaced now, or null. It may hold the only copy of the latest commits (R34). */
export async function checkReplaceable(ha: Ha, id: number): Promise<string | null> {
  const { clock } = ha.node;
  await ha.confirm();
  const primaryId = currentPrimary(ha.state())?.id ?? id;

  // Wait for a new report. The primary may have lost power together with that member, and its last one would still
  // look recent.
  const last = ha.reports.report(primaryId);
  const newerReport = (): typeof last => {
    const report = ha.reports.report(primaryId);
    return report === last ? null : report;
  };

  const next = primaryId === id ? null : await pollUntil(newerReport, { clock, ...NEXT_REPORT });
  return whyIrreplaceable(ha.state(), id, next);
}

/**
 * Checks and records the replacement of a member. Every node with a member's ID and a new directory passes here
 * (R34).
 */
export async function beginReplacement(
  ha: Ha,
  { id, incarnation, address }: MemberStatus,
  newAddress: string,
): Promise<void> {
  const { node } = ha;
  const used = await node.read(() => node.state(USED_JOIN_TOKENS));
  const claim = used.findLast(({ replaces }) => replaces?.id === id)?.replaces;
  // If the token was for an earlier incarnation, another node has won this replacement. The loser must be refused, or
  // it would take the winner's place as soon as that restarts.
  if (claim && claim.incarnation !== incarnation && newAddress !== address) {
    throw new Problem(
      "conflict",
      `${node.nameOf(id)} has been replaced by the one at ${address}: ` +
        "stop this one, or run pgraft init --replace with a new token",
    );
  }

  const blocker = await checkReplaceable(ha, id);
  if (blocker !== null) {
    throw new Problem(
      "conflict",
      "This node has an empty directory. " +
        `If the disk of ${node.nameOf(id)} still exists, mount it and restart pgraft. ${blocker}`,
    );
  }

  // A rejected node repeats its request indefinitely, which must not fill the log.
  const recorded = node.state(CLUSTER_SECRET).departures.find((departure) => departure.incarnation === incarnation);
  if (recorded?.cause !== "replacement") {
    await recordDeparture(node.internal, { id, incarnation }, "replacement");
  }
  await setReplaced(node, id, { isReplaced: true });
}

/** Sets `MemberInfo.isReplaced`, unless it has that value already. */
export async function setReplaced(
  node: LocalNode,
  id: number,
  { isReplaced }: { readonly isReplaced: boolean },
): Promise<void> {
  const info = node.state(MEMBER_TABLE).get(id);
  if (!info || (info.isReplaced ?? false) === isReplaced) return;
  await node.internal.propose(MEMBER_TABLE, { ...info, isReplaced });
}
