/**
 * Records Raft's snapshots in the event journal, so that they appear in `/v1/events`.
 *
 * @module
 */
import { messageOf } from "../../../base/mod.ts";
import type { DriverObserver } from "../../../raft/mod.ts";
import type { EventJournal } from "./event_journal.ts";
import { logger } from "./logger.ts";

const LOG = logger("node");

/** Extends an observer of the Raft driver, so that it also writes snapshot events to the journal. */
export function withSnapshotEvents(observer: DriverObserver, journal: EventJournal): DriverObserver {
  return {
    ...observer,
    snapshotTaken: (sizeBytes, tookMs) => {
      observer.snapshotTaken?.(sizeBytes, tookMs);
      const text = `Created a Raft snapshot (${sizeBytes} bytes)`;
      journal.record({ kind: "snapshot", text, fields: { action: "taken", size_bytes: sizeBytes } });
    },
    snapshotUnreadable: (index, error) => {
      const text = `Could not read the Raft snapshot at entry ${index}, which another node needs: ` +
        `${messageOf(error)}; creating a new snapshot. Check this node's disk`;
      LOG.error("raft_snapshot_unreadable", "Could not read a Raft snapshot, taking a new one", {
        index,
        reason: messageOf(error),
      });
      journal.record({ kind: "snapshot", text, fields: { action: "unreadable", index } });
    },
    snapshotInstalled: (sizeBytes) => {
      observer.snapshotInstalled?.(sizeBytes);
      const text = `Installed a snapshot from the Raft leader (${sizeBytes} bytes)`;
      journal.record({ kind: "snapshot", text, fields: { action: "installed", size_bytes: sizeBytes } });
    },
  };
}
