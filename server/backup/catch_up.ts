import type { AgentPorts } from "../../pg/agent/mod.ts";
import {
  type ArchivedWal,
  openArchivedWal,
  timelineOfSegment,
  type WalHistory,
} from "../../pg/archive/mod.ts";
import {
  branchesOf,
  type ClusterState,
  continuesTimeline,
  grantOf,
} from "../../pg/cluster/mod.ts";
import { segmentOf, walSegmentName } from "../../pg/instance/mod.ts";
import type { BackupMember } from "./member.ts";
import type { TargetCheck } from "./target_check.ts";

/** How many segments one call reads, all at once. */
const MAX_SEGMENTS = 4;

/** An epoch's history by the committed grants. What a deposed primary archived beyond a fork is not in it. */
function historyOf(state: ClusterState, epoch: number): WalHistory {
  const grants = [...branchesOf(state, epoch).keys()].toReversed()
    .flatMap((one) => grantOf(state, one) ?? [])
    .filter((grant) => !continuesTimeline(state, grant));
  return grants.map(({ timeline, startLsn }, at) => ({
    timeline,
    beginLsn: at === 0 ? 0 : startLsn,
  }));
}

/** Lets a standby take the WAL that its upstream has removed from the archive (R41). */
export function createArchivedWalReader(
  { ha, state }: BackupMember,
  targets: TargetCheck,
): AgentPorts["readArchivedWal"] {
  // Listing an archive is slow, so a listing is used for as long as it has what is asked for.
  let listed: { readonly epoch: number; readonly wal: ArchivedWal } | null =
    null;
  return async (epoch, fromLsn, toLsn) => {
    const { archive } = state();
    if (archive === null) return [];
    const { segmentBytes } = archive;
    const first = segmentOf(fromLsn, segmentBytes);
    const wanted = Array.from({ length: MAX_SEGMENTS }, (_, at) => first + at)
      .filter((segment) => segment * segmentBytes < toLsn);
    const foundIn = ({ stretches }: ArchivedWal): number[] => {
      const { endLsn = 0 } =
        stretches.findLast(({ startLsn }) =>
          startLsn <= first * segmentBytes
        ) ?? {};
      return wanted.filter((segment) => (segment + 1) * segmentBytes <= endLsn);
    };
    if (listed?.epoch !== epoch || foundIn(listed.wal).length === 0) {
      const store = (await targets.require(archive)).archive(archive.id);
      const history = historyOf(ha.state(), epoch);
      listed = {
        epoch,
        wal: await openArchivedWal(store, history, segmentBytes),
      };
    }
    const { wal } = listed;
    return await Promise.all(
      foundIn(wal).map(async (segment) => ({
        name: walSegmentName(
          timelineOfSegment(wal.history, segment, segmentBytes),
          segment,
          segmentBytes,
        ),
        bytes: await wal.readSegment(segment, (segment + 1) * segmentBytes),
      })),
    );
  };
}
