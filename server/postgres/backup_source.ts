import type { Instance } from "../../pg/instance/mod.ts";

/** Each base backup costs the primary a session, a slot and a full read of its data. */
const MAX_BACKUPS = 4;

/** The bytes of a base backup that is sent to a peer. */
export type BackupStream = ReadableStream<Uint8Array<ArrayBuffer>>;

/**
 * Serves base backups of an instance, with limited concurrency.
 *
 * @param instance The source; null for a witness.
 * @returns A function that opens a backup, or returns null on a witness or at the limit.
 */
export function createBackupSource(
  instance: Instance | null,
): () => Promise<BackupStream | null> {
  let running = 0;
  return async () => {
    if (instance === null || running >= MAX_BACKUPS) return null;
    running += 1;
    try {
      return withEndCallback(await instance.backup(), () => running -= 1);
    } catch (error) {
      running -= 1;
      throw error;
    }
  };
}

/** Calls `onEnd` once when the stream ends, fails or is cancelled. */
function withEndCallback(feed: BackupStream, onEnd: () => void): BackupStream {
  const reader = feed.getReader();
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
