/**
 * The sending side of a clone between agents, used when pg_basebackup is missing or a tablespace must be relocated.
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
import { type Frames, sendBackup, STATEMENT_TIMEOUT_MS } from "./backup_sender.ts";
import { encodeBackup } from "./frames.ts";

/** A receiver that reads nothing for this long is considered down. */
const READER_TIMEOUT_MS = 60_000;

/**
 * Streams a base backup for another node. One session stays open throughout, and its end cleans up. A streaming standby
 * is a valid source: it has the WAL up to the minimum recovery point in pg_control, which is sent last.
 */
export function streamBackup(data: DataDir, connections: Connections): ReadableStream<Uint8Array<ArrayBuffer>> {
  const frames = backupFrames(data, connections);
  let timer: Timer | null = null;
  const end = async (): Promise<void> => {
    timer?.cancel();
    await frames.return(undefined);
  };
  return new ReadableStream({
    pull: async (controller) => {
      timer?.cancel();
      const { done, value } = await frames.next();
      if (done) return controller.close();
      controller.enqueue(value);
      timer = CLOCK.after(READER_TIMEOUT_MS, () => {
        data.options.log(
          "warning",
          `A copy for another node was given up: nobody has read for ${READER_TIMEOUT_MS} ms`,
        );
        // The receiver detects the missing end frame.
        controller.close();
        // deno-lint-ignore house/owned-work -- The reader owned this stream, and is gone.
        end().catch((error) => data.options.log("debug", messageOf(error)));
      });
    },
    cancel: end,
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
): Frames {
  let session: DedicatedConnection | null = null;
  try {
    // The session may be idle for the entire backup. The agent's sessions have no idle timeout.
    session = await connections.open({ timeoutMs: STATEMENT_TIMEOUT_MS });
    yield* sendBackup(data, session, isSparse);
  } catch (error) {
    const why = messageOf(error);
    data.options.log("warning", `A copy for another node failed: ${why}`);
    yield encodeBackup({ type: "failed", why });
  } finally {
    // The server ends a backup and drops its slot with the session that began it.
    await session?.end();
  }
}
