/**
 * Guards the replacement of a member by a node with the same ID and an empty directory (R34 in
 * docs/internals/rules.md). The cluster gives up the member's data with that step, so it must not be needed any more.
 *
 * The old and the new node differ in their incarnation.
 *
 * @module
 */
import { pollUntil } from "../../base/mod.ts";
import { currentPrimary } from "../../pg/cluster/mod.ts";
import type { MemberStatus } from "../../raft/mod.ts";
import type { Ha } from "../ha/ha.ts";
import { Problem } from "../platform/http/problem.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { MEMBER_TABLE } from "../platform/state/member_table.ts";
import { whyIrreplaceable } from "../status/preflight.ts";
import { USED_JOIN_TOKENS } from "./credentials/join_token_state.ts";
import { CLUSTER_SECRET, recordDeparture } from "./credentials/secret_state.ts";

/** How long a replacement waits for the primary's next report. One is due twice a second. */
const NEXT_REPORT = { timeoutMs: 3000, everyMs: 20 };

/** Returns why a member cannot be replaced now, or null. It may hold the only copy of the latest commits (R34). */
export async function checkReplaceable(ha: Ha, id: number): Promise<string | null> {
  const { clock } = ha.node;
  await ha.confirm();
  const primaryId = currentPrimary(ha.state())?.id;
  // Only a primary on another node can show that the member's data is not needed.
  if (primaryId === undefined || primaryId === id) return whyIrreplaceable(ha.state(), id, null);

  // Wait for a new report. The primary may have lost power together with that member, and its last one would still
  // look recent.
  const last = ha.reports.report(primaryId);
  const newerReport = (): typeof last => {
    const report = ha.reports.report(primaryId);
    // Each report is a new object, so identity shows whether another one has arrived.
    return report === last ? null : report;
  };

  const next = await pollUntil(newerReport, { clock, ...NEXT_REPORT });
  return whyIrreplaceable(ha.state(), id, next);
}

/**
 * Checks and records the replacement of a member. It must be called for every node that has a member's ID and a new
 * directory. Otherwise a boot without the data volume could discard the only copy of the latest commits.
 *
 * @throws {Problem} If another node has replaced the member already, or its data may still be needed.
 */
export async function beginReplacement(
  ha: Ha,
  { id, incarnation, address }: MemberStatus,
  newAddress: string,
): Promise<void> {
  const { node } = ha;
  const used = await node.read(() => node.state(USED_JOIN_TOKENS));
  const tokenTarget = used.findLast(({ replaces }) => replaces?.id === id)?.replaces;
  // If the last token was for an earlier incarnation, a node has completed this replacement already. Refuse a
  // competitor at another address, or it would displace that node as soon as it restarts.
  const isAlreadyReplaced = tokenTarget && tokenTarget.incarnation !== incarnation;
  if (isAlreadyReplaced && newAddress !== address) {
    throw new Problem(
      "conflict",
      `${node.nameOf(id)} has already been replaced by the node at ${address}. ` +
        "Stop this node, or run pgraft init --replace with a new join token",
    );
  }

  const blocker = await checkReplaceable(ha, id);
  if (blocker !== null) {
    throw new Problem(
      "conflict",
      "This node's data directory is empty. " +
        `If the disk of ${node.nameOf(id)} still exists, mount it and restart pgraft. ${blocker}`,
    );
  }

  // The old node knows the cluster secret, so record its departure. Do so only once: a rejected node repeats its
  // request indefinitely, which must not fill the Raft log.
  const recorded = node.state(CLUSTER_SECRET).departures.find((departure) => departure.incarnation === incarnation);
  if (recorded?.cause !== "replacement") {
    await recordDeparture(node.internal, { id, incarnation }, "replacement");
  }
  await setReplaced(node, id, { isReplaced: true });
}

/** Records whether a new node is taking over a member's ID. Does nothing if the member never registered. */
export async function setReplaced(
  node: LocalNode,
  id: number,
  { isReplaced }: { readonly isReplaced: boolean },
): Promise<void> {
  const info = node.state(MEMBER_TABLE).get(id);
  if (!info || (info.isReplaced ?? false) === isReplaced) return;
  await node.internal.propose(MEMBER_TABLE, { ...info, isReplaced });
}
