/**
 * The sending side of a clone between agents, used when pg_basebackup is missing, would skip a symbolic link, or cannot
 * relocate a tablespace.
 *
 * This file owns the backup's session, and closes it if the receiver cancels or stalls. backup_sender.ts produces the
 * frames.
 *
 * @module
 */
import { messageOf, type Timer } from "../../../base/mod.ts";
import type { DataDir } from "../host/data_dir.ts";
import { CLOCK } from "../host/polling.ts";
import type { Connections, DedicatedConnection } from "../server/connection.ts";
import { type BackupFrames, sendBackup, STATEMENT_TIMEOUT_MS } from "./backup_sender.ts";
import { encodeBackup } from "./frames.ts";

/** A receiver that reads nothing for this long is considered down. */
const READER_TIMEOUT_MS = 60_000;

/**
 * Streams a base backup for another node. One session stays open throughout, and its end cleans up. A streaming standby
 * is a valid source: it has the WAL up to the minimum recovery point in pg_control, which is sent last.
 */
export function streamBackup(data: DataDir, connections: Connections): ReadableStream<Uint8Array<ArrayBuffer>> {
  const frames = backupFrames(data, connections);
  // Runs only between pulls, so the time that it takes to produce a frame never counts against the receiver.
  let readerTimeout: Timer | null = null;

  const endBackup = async (): Promise<void> => {
    readerTimeout?.cancel();
    // This runs the generator's `finally` block, which closes the session.
    await frames.return(undefined);
  };

  const abandonReader = (controller: ReadableStreamDefaultController<Uint8Array<ArrayBuffer>>): void => {
    data.options.log("warning", "clone_send_timed_out", "Timed out sending a base backup to another node", {
      timeout_ms: READER_TIMEOUT_MS,
    });
    // A normal close is safe: a receiver that resumes rejects the backup, because the end frame is missing.
    controller.close();
    // deno-lint-ignore house/owned-work -- The reader owned this stream, and is gone.
    endBackup().catch((error) =>
      data.options.log("debug", "backup_stop_failed", "Could not stop the base backup", { reason: messageOf(error) })
    );
  };

  return new ReadableStream({
    pull: async (controller) => {
      readerTimeout?.cancel();
      const { done, value } = await frames.next();
      if (done) return controller.close();
      controller.enqueue(value);
      readerTimeout = CLOCK.after(READER_TIMEOUT_MS, () => abandonReader(controller));
    },
    cancel: endBackup,
  });
}

/**
 * Generates the frames of a base backup. Any error is logged and sent to the receiver as a `failed` frame.
 *
 * @param isSparse Selects files to send as a hole of the same size, without their content.
 */
export async function* backupFrames(
  data: DataDir,
  connections: Connections,
  isSparse = (_path: string) => false,
): BackupFrames {
  let session: DedicatedConnection | null = null;
  try {
    // The session may be idle for the entire backup. The agent's sessions have no idle timeout.
    session = await connections.open({ timeoutMs: STATEMENT_TIMEOUT_MS });
    yield* sendBackup(data, session, isSparse);
  } catch (error) {
    const why = messageOf(error);
    data.options.log("warning", "clone_send_failed", "Could not send a base backup to another node", { reason: why });
    yield encodeBackup({ type: "failed", why });
  } finally {
    // The server ends a backup and drops its slot with the session that began it.
    await session?.end();
  }
}
