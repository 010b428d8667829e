import { type Clock, every } from "../../base/mod.ts";

type Feed = ReadableStream<Uint8Array<ArrayBuffer>>;

/** How often a feed that nobody reads is checked. */
const CHECK_INTERVAL_MS = 250;

/**
 * Passes a feed on while its reader is allowed to have it. A copy of a database ends with the newest WAL, so a
 * member that opens one and reads it after its removal would get what was written since.
 *
 * @param feed The source; it is cancelled when the permission ends, also while nobody reads.
 * @param isAllowed Whether the reader may still have it.
 * @param clock The clock.
 */
export function feedWhile(
  feed: Feed,
  isAllowed: () => boolean,
  clock: Clock,
): Feed {
  const reader = feed.getReader();
  let hasEnded = false;
  const end = async (): Promise<void> => {
    hasEnded = true;
    timer.cancel();
    // A source that has failed rejects this, and has ended anyway.
    await reader.cancel().catch(() => {});
  };
  const timer = every(clock, CHECK_INTERVAL_MS, () => {
    if (!isAllowed()) void end();
  });
  return new ReadableStream({
    pull: async (controller) => {
      try {
        const { done, value } = await reader.read();
        if (hasEnded || !isAllowed()) {
          throw new Error("The reader was removed, or this node is stopping");
        }
        if (!done) return controller.enqueue(value);
        timer.cancel();
        controller.close();
      } catch (error) {
        await end();
        throw error;
      }
    },
    cancel: end,
  }, { highWaterMark: 0 });
}
