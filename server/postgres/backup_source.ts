import type { Instance } from "../../pg/instance/mod.ts";

/** Each base backup costs the primary a session, a slot and a full read of its data. */
const MAX_BACKUPS = 4;

/** The bytes of a base backup that is sent to a peer. */
export type Feed = ReadableStream<Uint8Array<ArrayBuffer>>;

/**
 * Serves base backups of an instance, with limited concurrency.
 *
 * @param instance The source; null for a witness.
 * @returns A function that opens a backup, or returns null on a witness or at the limit.
 */
export function createBackups(
  instance: Instance | null,
): () => Promise<Feed | null> {
  let running = 0;
  return async () => {
    if (instance === null || running >= MAX_BACKUPS) return null;
    running += 1;
    try {
      return counted(await instance.backup(), () => running -= 1);
    } catch (error) {
      running -= 1;
      throw error;
    }
  };
}

/** Calls `onEnd` once when the stream ends, fails or is cancelled. */
function counted(feed: Feed, onEnd: () => void): Feed {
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
