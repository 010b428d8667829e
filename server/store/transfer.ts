import { createByteWriter, writeBytes } from "../../base/mod.ts";

/** The most that a target may send for one object or listing. */
export const MAX_TRANSFER_BYTES = 80 * 1024 * 1024;
const SLOWEST_BYTES_PER_MS = 64;

/** Returns how long the slowest supported link needs for so many bytes. */
export function slowestTransferMs(sizeBytes: number): number {
  return Math.ceil(sizeBytes / SLOWEST_BYTES_PER_MS);
}

/** Reads a stream to its end, or returns null if it is too long. Rejects when the signal aborts. */
export async function readTransfer(
  stream: ReadableStream<Uint8Array>,
  signal: AbortSignal,
  onProgress: () => void = () => {},
): Promise<Uint8Array<ArrayBuffer> | null> {
  const writer = createByteWriter(new Uint8Array());
  const reader = stream.getReader();
  const cancel = (): Promise<void> => reader.cancel().catch(() => {});
  signal.addEventListener("abort", cancel);
  try {
    signal.throwIfAborted();
    for (;;) {
      const { done, value } = await reader.read();
      signal.throwIfAborted();
      if (done) return new Uint8Array(writer.bytes.buffer.transfer(writer.at));
      if (writer.at + value.length > MAX_TRANSFER_BYTES) return null;
      writeBytes(writer, value);
      onProgress();
    }
  } finally {
    signal.removeEventListener("abort", cancel);
    await cancel();
  }
}
