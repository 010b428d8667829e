/**
 * What a member reports about itself to `pgraft recover --site` (R48 in docs/internals/rules.md). There is no quorum
 * then, and PostgreSQL may be down, so the report needs neither.
 *
 * @module
 */
import { join } from "node:path";
import { pathExists } from "../../base/mod.ts";
import { loadDurableState } from "../../pg/agent/mod.ts";
import type { Position } from "../../pg/cluster/mod.ts";
import { readControl, rewindMarker, WalReader } from "../../pg/instance/mod.ts";
import type { Index, Term } from "../../raft/mod.ts";
import type { Ha } from "../ha/ha.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import { AGENT_DIRECTORY } from "../platform/os/node_directory.ts";

/** How long another member has to respond. */
export const REACH_TIMEOUT_MS = 3000;

/** A member's state, as it reports it to a node that is about to recover a site. */
export interface RecoveryReport {
  /** The term and index of the last entry in its Raft log. */
  readonly lastTerm: Term;
  readonly lastIndex: Index;
  readonly isLeader: boolean;
  /** Whether it knows that it was removed from the cluster, and therefore no longer votes. */
  readonly isRemoved?: boolean;
  /** Whether it may be accepting writes. True if that is unknown. */
  readonly isOpenPrimary: boolean;
  /** See {@linkcode readWalEnd}. Null too if it was not requested. */
  readonly walEnd: Position | null;
}

/**
 * Reads the end of the local WAL, and the epoch that the data directory followed last. It scans the files, because
 * PostgreSQL's own positions can omit unreplayed WAL or include a partial record (R13).
 *
 * Returns null if the node has no usable position: it is a witness, is being rewound, has no valid control file, or has
 * not followed any primary yet.
 */
export async function readWalEnd({ node, postgresql }: NodeConfig): Promise<Position | null> {
  if (!postgresql.managed || await pathExists(rewindMarker(postgresql.dataDir))) return null;
  const { epoch } = await loadDurableState(join(node.dataDir, AGENT_DIRECTORY));
  const control = await readControl(postgresql.dataDir);
  if (!control.ok || epoch <= 0) return null;
  const reader = new WalReader(postgresql.dataDir, control.value.segmentBytes, control.value.redoLsn);
  await reader.read(Infinity);
  return { epoch, lsn: reader.endLsn };
}

/** The name of the peer call. Its input says whether the report should include `walEnd`. */
export const RECOVERY_REPORT_CALL = "standing";

/** Registers the call by which a recovering node queries this one. */
export function serveRecoveryReport(ha: Ha): void {
  const { node } = ha;
  node.peers.define(RECOVERY_REPORT_CALL, async (withWal: boolean): Promise<RecoveryReport> => {
    const walEnd = withWal ? await readWalEnd(node.config) : null;
    const { lastTerm, lastIndex, role } = node.raft.status();
    const isRemoved = node.stage === "removed";
    const isLeader = role === "leader" && !isRemoved;
    return { lastTerm, lastIndex, isLeader, isRemoved, isOpenPrimary: mayAcceptWrites(ha), walEnd };
  });
}

/** Errs towards true: a wrong "no" could let the recovery create a second primary. */
function mayAcceptWrites({ node, local, reports }: Ha): boolean {
  const report = node.stage === "removed" ? null : reports.report(node.id);
  if (report?.primary) return report.primary.open;
  if (report?.role === "standby") return false;
  // An agent that has started without a quorum does not report, so any running server may be a primary.
  return local?.instance.processes.isOccupied() === true;
}
