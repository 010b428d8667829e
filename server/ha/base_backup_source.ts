/**
 * Streams base backups of the local PostgreSQL to peers that clone it, and limits how many run at once.
 *
 * @module
 */
import type { Instance } from "../../pg/instance/mod.ts";

/** The limit on concurrent backups. Each costs the source a session, a slot and a full read of its data. */
const MAX_BACKUPS = 4;

/** The bytes of a base backup that is sent to a peer. */
type BackupStream = ReadableStream<Uint8Array<ArrayBuffer>>;

/** Returns a function that opens a base backup of the instance, or returns null at the concurrency limit. */
export function createBackupSource(instance: Instance): () => BackupStream | null {
  let running = 0;
  return () => {
    if (running >= MAX_BACKUPS) return null;

    const backup = withEndCallback(instance.backup(), () => {
      running -= 1;
    });
    running += 1;
    return backup;
  };
}

/** Calls `onEnd` once when the stream ends, fails or is cancelled. */
function withEndCallback(source: BackupStream, onEnd: () => void): BackupStream {
  const reader = source.getReader();
  let hasEnded = false;
  const end = (): void => {
    if (!hasEnded) onEnd();
    hasEnded = true;
  };
  return new ReadableStream({
    pull: async (controller) => {
      try {
        const { done, value } = await reader.read();
        if (!done) return controller.enqueue(value);
        end();
        controller.close();
      } catch (error) {
        end();
        throw error;
      }
    },
    cancel: async (reason) => {
      end();
      await reader.cancel(reason);
    },
  }, { highWaterMark: 0 });
}
